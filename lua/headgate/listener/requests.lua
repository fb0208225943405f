--- Wraps a router so that the host lookup depends on the address and port that the client connected to.
-- They select a Gateway API listener, an Ingress class with its own addresses, or the ordinary Ingresses.
--
-- These fields of ports and listeners (listeners.lua) are used here:
--   port.class            the Ingress class for which the address is reserved
--   port.shared           true if Ingresses are served on the port too
--   port.tls              true if the port's listeners expect TLS
--   listener.authorities  the ID of the CAs that verify client certificates, or nil
--   listener.optional     true if clients without a valid certificate are accepted too
--   listener.stream       true if the listener serves TLSRoutes instead of HTTP
--   listener.closed       true if the listener is invalid and serves nothing
local PORT_WITHOUT_LISTENER = require("headgate.listener.listeners").CLOSED
local normalize_name = require("headgate.http.text").server_name

local byte = string.byte

local _M = {}

-- nginx's status for closing the connection.
local CLOSE_WITHOUT_RESPONSE = 444
local MISDIRECTED = 421
local UNIX_FIRST_BYTE = byte("u") -- $server_addr starts with "unix:" on a Unix socket

--- Return a function that looks up the port of the current request. On a Unix socket, the PROXY protocol header gives the destination.
local function port_finder(deps)
    local listeners, get, get_integer = deps.listeners, deps.get, deps.get_integer
    return function()
        local address = get("server_addr") or ""
        if byte(address) == UNIX_FIRST_BYTE then
            return listeners:port(get("proxy_protocol_server_addr") or "",
                get_integer("proxy_protocol_server_port") or 0)
        end
        return listeners:port(address, get_integer("server_port") or 0)
    end
end

--- Return function(stamp), which returns the description of the current request's port (listeners.lua), or nil.
-- The stamp identifies the configuration version. deps needs listeners, get and get_integer, as for router().
function _M.current_port(deps)
    local find_port = port_finder(deps)
    return function(stamp)
        -- in_use is false if there are no Gateways and no Ingress classes with their own addresses.
        return deps.listeners:in_use(stamp) and find_port() or nil
    end
end

--- @tparam table deps
--   listeners: looks up ports and listeners (listeners.lua)
--   router: the router to wrap
--   get, get_integer: read an nginx variable as a string and as an integer
--   connection: low-level access to the client's TLS connection
--   destination: returns the raw local address of the connection
--   unverified: true to skip client certificate checks, for a router that only describes requests
-- @treturn table a router whose host() returns two extra values on a Gateway's port: the status with which to reject the request
--   (or nil), and the listener or the reason for the rejection, which `headgate explain` shows
function _M.router(deps)
    local listeners, router, get, connection = deps.listeners, deps.router, deps.get, deps.connection
    local destination = deps.destination
    local find_port = port_finder(deps)

    -- If the listener requires a client certificate, it must be valid for the listener's current CAs, which may have changed.
    local function client_certificate_ok(listener)
        local is_required = listener and listener.authorities and not listener.optional
        if not is_required or deps.unverified then
            return true
        end
        if get("ssl_client_verify") ~= "SUCCESS" then
            return false
        end
        local has_same_cas_as_handshake = connection.ca_bundle_id() == listener.authorities
        return has_same_cas_as_handshake or connection.verify_again(listener.authorities, listeners:authorities_of(listener))
    end

    --- Check that the TLS handshake matches the listener that the Host header selects. If not, return a status and a reason.
    local function check_handshake(port, listener, name)
        local sni = get("ssl_server_name")
        if not sni and get("https") ~= "on" then
            return CLOSE_WITHOUT_RESPONSE, "the listeners of this port expect TLS"
        end
        local sni_listener = listener
        if sni ~= name then
            sni_listener = listeners:choose(port, normalize_name(sni))
        end
        if not client_certificate_ok(sni_listener) then
            return CLOSE_WITHOUT_RESPONSE
        elseif listener and listener.stream then
            return MISDIRECTED, "listener " .. listener.id .. " gives connections to TLSRoutes"
        elseif listener and listener ~= sni_listener then
            return MISDIRECTED, "the server name of TLS does not lead to listener " .. listener.id
        end
    end

    --- Find the host for a hostname. A rejection has no host and no load failure, so it reads `return nil, nil, status, reason`.
    -- @treturn table|nil the host
    -- @treturn boolean|nil true if the host exists but could not be loaded
    -- @treturn number|nil the status with which to reject the request
    -- @treturn table|string|nil the listener, or the reason why there is no host
    local function host(_, name, stamp)
        -- port_at caches the result of find_port by the connection's local address.
        local port = listeners:in_use(stamp) and listeners:port_at(destination(), find_port)
        if not port then -- only ordinary Ingresses are served here
            return router:host(name, stamp)
        elseif port.class then
            return router:in_class(port.class):host(name, stamp)
        end
        local listener = listeners:choose(port, name)
        if port.shared and not listener then
            return router:host(name, stamp)
        elseif port == PORT_WITHOUT_LISTENER then
            return nil, nil, CLOSE_WITHOUT_RESPONSE, "no Gateway has a listener on this address and port"
        elseif port.tls then
            local status, reason = check_handshake(port, listener, name)
            if status then
                return nil, nil, status, reason
            end
        end
        if not listener then
            return nil, nil, nil, "no listener on this address and port has the host name"
        elseif listener.closed then
            return nil, nil, CLOSE_WITHOUT_RESPONSE, "listener " .. listener.id .. " is not programmed"
        end
        local found, load_failed = router:host_on(listener.id, name, stamp)
        return found, load_failed, nil, listener
    end

    -- Only host() is replaced. All other fields are read from and written to the wrapped router.
    return setmetatable({ host = host, match = router.match }, {
        __index = router, __newindex = router,
    })
end

return _M

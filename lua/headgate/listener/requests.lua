--- Wraps a router so that the host lookup depends on the address and port that the client connected to.
-- The address and port select a Gateway API listener, an Ingress class with its own addresses, or the ordinary Ingresses.
--
-- A "port" here describes one local address and port number, with the Gateway listeners on it (listeners.lua).

local PORT_WITHOUT_LISTENER = require("headgate.listener.listeners").PORT_WITHOUT_LISTENER
local normalize_name = require("headgate.http.text").server_name

local byte = string.byte

local _M = {}

-- nginx's status for closing the connection.
local CLOSE_WITHOUT_RESPONSE = 444
local MISDIRECTED = 421
local UNIX_FIRST_BYTE = byte("u") -- $server_addr starts with "unix:" on a Unix socket

--- A request on a Unix socket has no local IP address. Its PROXY protocol header then gives the address and port number that the client
-- connected to.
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

function _M.current_port(deps)
    local find_port = port_finder(deps)
    return function(config_version)
        return deps.listeners:in_use(config_version) and find_port() or nil
    end
end

function _M.router(deps)
    local listeners, router, get, connection = deps.listeners, deps.router, deps.get, deps.connection
    local destination = deps.destination
    local find_port = port_finder(deps)

    -- The listener's CAs may have changed since the handshake of a long-lived connection. The certificate is then verified again, with the
    -- new CAs.
    local function client_certificate_ok(listener)
        local is_required = listener and listener.authorities and not listener.optional
        if not is_required or deps.skip_client_certificates then
            return true
        end
        if get("ssl_client_verify") ~= "SUCCESS" then
            return false
        end
        local has_same_cas_as_handshake = connection.ca_bundle_id() == listener.authorities
        return has_same_cas_as_handshake or connection.verify_again(listener.authorities, listeners:authorities_of(listener))
    end

    --- Check that the TLS handshake was made for the listener that the request asks for. Without this check, a client could connect with
    -- the SNI of a public listener, and then send the Host of a listener that requires a client certificate.
    -- @return nothing if the check passes; otherwise the status with which to reject the request, and perhaps a reason
    local function check_handshake(port, host_listener, name)
        local sni = get("ssl_server_name")
        if not sni and get("https") ~= "on" then -- plain HTTP; testing `sni` first saves a lookup, because an SNI implies TLS
            return CLOSE_WITHOUT_RESPONSE, "the listeners of this port expect TLS"
        end
        local sni_listener = host_listener -- the listener that the SNI selects, which is the same if the two names are equal
        if sni ~= name then
            sni_listener = listeners:choose(port, normalize_name(sni))
        end
        if not client_certificate_ok(sni_listener) then -- the handshake has followed the settings of sni_listener
            return CLOSE_WITHOUT_RESPONSE
        elseif host_listener and host_listener.stream then -- the listener serves TLSRoutes, not HTTP
            return MISDIRECTED, "listener " .. host_listener.id .. " serves TLSRoutes, not HTTP requests"
        elseif host_listener and host_listener ~= sni_listener then
            return MISDIRECTED, "the TLS server name (SNI) does not match listener " .. host_listener.id
        end
    end

    --- The last two results are set only on a Gateway's port.
    -- @treturn table|nil the host
    -- @treturn boolean|nil true if the host exists but could not be loaded
    -- @treturn number|nil the status with which to reject the request
    -- @treturn table|string|nil for `headgate explain`: the listener, or the reason why there is no host
    local function find_host(_, name, config_version)
        local port = listeners:in_use(config_version) and listeners:port_at(destination(), find_port)
        if not port then
            return router:host(name, config_version)
        elseif port.class then
            return router:in_class(port.class):host(name, config_version)
        end
        local listener = listeners:choose(port, name)
        if port.shared and not listener then
            return router:host(name, config_version)
        end

        -- From here on, only a Gateway can serve the request.
        if port == PORT_WITHOUT_LISTENER then
            return nil, nil, CLOSE_WITHOUT_RESPONSE, "no Gateway has a listener on this address and port"
        end
        if port.tls then
            local status, reason = check_handshake(port, listener, name)
            if status then
                return nil, nil, status, reason
            end
        end
        if not listener then
            return nil, nil, nil, "no listener on this address and port has the hostname"
        elseif listener.closed then
            return nil, nil, CLOSE_WITHOUT_RESPONSE, "listener " .. listener.id .. " is not programmed"
        end
        local host, load_failed = router:host_on(listener.id, name, config_version)
        return host, load_failed, nil, listener
    end

    -- Only host() is replaced. match() is the wrapped router's own function, and all other fields are read from and written to that router.
    return setmetatable({ host = find_host, match = router.match }, {
        __index = router, __newindex = router,
    })
end

return _M

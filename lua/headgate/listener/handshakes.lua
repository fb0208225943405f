--- The TLS handshakes of the listeners of Gateways: certificates, client authorities, and the
-- listeners whose connections go to the stream process.
local normal = require("headgate.http.text").server_name

local gsub = string.gsub

local _M = {}

-- Intermediates between a client's certificate and its authority.
local DEPTH = 8

local function wildcard_of(name)
    return (gsub(name, "^[^.]+", "*"))
end

--- The certificates to offer for a name. One that the daemon has chosen for the name, or else for
-- its wildcard, is offered alone. Without such a choice, it is the listener's own certificates that
-- are made for the name; if none is, all of its own.
local function fitting(certificates, name)
    local found, own, wildcard = {}, {}, wildcard_of(name)
    local chosen
    for _, c in ipairs(certificates) do
        for _, made_for in ipairs(c.names) do
            if c.only and made_for == name then
                return { c }
            elseif c.only and made_for == wildcard then
                chosen = c
            elseif made_for == name or made_for == wildcard then
                found[#found + 1] = c
            end
        end
        own[#own + 1] = not c.only and c or nil
    end
    return chosen and { chosen } or found[1] and found or own
end

--- Report whether a name waits for its first certificate from ACME. Its handshake then goes on with
-- the generated certificate of nginx.conf, so that a CDN can fetch the CA's token over HTTPS.
local function is_waiting(listener, name)
    if not listener.waiting then
        return false
    end
    local wildcard = wildcard_of(name)
    for _, waiting in ipairs(listener.waiting) do
        if waiting == name or waiting == wildcard then
            return true
        end
    end
    return false
end

--- @tparam table o ssl: ngx.ssl; listeners; state; connection: see connection.lua; reject:
--   function(reason) fails the handshake; parsed: function(id, stamp) gives a certificate;
--   sees_hellos: nginx.conf has the phase of the ClientHello
-- @treturn table certificate and hello, which put the listeners in front of these phases. The
--   phases are called with the port of a class, or with nil on the shared addresses.
function _M.new(o)
    local ssl, all, connection = o.ssl, o.listeners, o.connection

    --- @treturn table|nil the port; nil if the handshake is neither for a Gateway nor for a class
    -- @treturn table|false its listener
    local function locate(server_name)
        if not all:in_use(o.state:stamp()) then
            return nil
        end
        local address, number, explaining = connection.destination()
        local port, name = all:port(address, number), normal(server_name())
        if port and port.class then
            return port
        end
        local listener = port and port.tls and all:choose(port, name)
        -- Clients of Ingresses that name no server keep the default certificate.
        if not port or port.shared and (not listener or name == "") then
            return nil
        end
        return port, listener, name, explaining
    end

    --- OpenSSL takes one certificate for each kind of key, and picks what the client supports.
    local function offer(listener, name)
        local taken = {}
        for _, c in ipairs(fitting(listener.certificates, name)) do
            local found = not taken[c.algorithm] and o.parsed(c.certificate, o.state:stamp())
            if found and (next(taken) or ssl.clear_certs()) then
                taken[c.algorithm] = ssl.set_cert(found.chain) and ssl.set_priv_key(found.key)
            end
        end
        return next(taken) ~= nil
    end

    local function ask_client(listener)
        local authorities = all:authorities_of(listener)
        return authorities and ssl.verify_client(authorities, DEPTH)
    end

    local function certificate(otherwise)
        return function()
            local port, listener, name, explaining = locate(ssl.server_name)
            local offered = listener and not listener.closed
                and (offer(listener, name) or is_waiting(listener, name))
            if explaining then
                return
            end
            -- A push may have come since the ClientHello. No session may bear the name of other
            -- authorities than those that verify it.
            local wanted = offered and listener.authorities or nil
            if (wanted or o.sees_hellos) and connection.authorities() ~= wanted then
                return o.reject("client-ca-unavailable")
            elseif not port or port.class then
                return otherwise(port)
            elseif not offered then
                return o.reject(listener and "no-certificate" or "no-tls-listener")
            elseif wanted and not ask_client(listener) then
                return o.reject("client-ca-unavailable")
            elseif wanted and not listener.optional then
                connection.insist()
            elseif wanted then
                connection.tolerate()
            end
        end
    end

    --- @tparam function hand_over function(listener ID), see passthrough.lua
    local function hello(otherwise, hand_over)
        local server_name = require("ngx.ssl.clienthello").get_client_hello_server_name
        return function()
            local port, listener = locate(server_name)
            if not port or port.class then
                return otherwise(port)
            elseif listener and listener.stream or not listener and port.stream then
                return hand_over(listener and not listener.closed and listener.id or "")
            end
            connection.keep()
            if listener and listener.authorities then
                connection.enter(listener.authorities)
            end
        end
    end

    return { certificate = certificate, hello = hello }
end

return _M

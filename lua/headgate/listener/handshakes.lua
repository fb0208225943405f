--- Handles TLS handshakes on Gateway API listeners. It chooses the server certificates, requests client certificates,
-- and hands the connections of stream listeners (such as TLS passthrough) to the separate stream process.
--
-- A `port` describes one local address and port number. These fields are used here:
--   class   the Ingress class for which the address is reserved; such a port has no listeners
--   shared  true if Ingresses are served there too
--   tls     true if its listeners expect TLS
--   stream  true if it has stream listeners
--
-- A `listener` has these fields:
--   certificates  a list of tables with `certificate` (its ID), `names`, `algorithm` (the key type) and `only`, which is set if the daemon
--                 has assigned the certificate to just those names
--   authorities   the ID of the CAs that verify client certificates, or nil
--   optional      true if clients without a valid certificate are accepted too
--   closed        true if the listener is invalid; it serves nothing, but still reserves its hostname
--   stream        true if the stream process serves its connections
--   waiting       the hostnames that wait for their first ACME certificate
local normalize_name = require("headgate.http.text").server_name

local gsub = string.gsub

local _M = {}

-- The maximum number of intermediate certificates between a client certificate and its CA.
local VERIFY_DEPTH = 8
-- A connection that is handed over with this listener ID is closed.
local CLOSE_CONNECTION = ""

-- "shop.example.com" gives "*.example.com".
local function wildcard_of(name)
    return (gsub(name, "^[^.]+", "*"))
end

--- Select the certificates to offer for a server name. The first rule that matches applies:
--   1. The one certificate that the daemon has assigned to the name, or else to its wildcard. It is marked `only`.
--   2. The listener's own certificates that cover the name.
--   3. All of the listener's own certificates.
local function select_certificates(certificates, name)
    local covering, listener_certificates = {}, {}
    local wildcard = wildcard_of(name)
    local assigned_to_wildcard
    for _, candidate in ipairs(certificates) do
        for _, covered_name in ipairs(candidate.names) do
            if candidate.only and covered_name == name then
                return { candidate }
            elseif candidate.only and covered_name == wildcard then
                assigned_to_wildcard = candidate
            elseif covered_name == name or covered_name == wildcard then
                covering[#covering + 1] = candidate
            end
        end
        if not candidate.only then
            listener_certificates[#listener_certificates + 1] = candidate
        end
    end
    if assigned_to_wildcard then
        return { assigned_to_wildcard }
    elseif #covering > 0 then
        return covering
    end
    return listener_certificates
end

--- Report whether a name waits for its first certificate from ACME. Its handshake then goes on with
-- the generated certificate of nginx.conf, so that a CDN can fetch the CA's token over HTTPS.
local function awaits_acme_certificate(listener, name)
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

--- Create the handlers for the two TLS phases: hello runs on the ClientHello, and certificate runs after it.
-- @tparam table deps
--   ssl: ngx.ssl
--   listeners: looks up ports and listeners (listeners.lua)
--   state: this worker's view of the configuration; stamp() returns its version
--   connection: low-level access to the client connection (ffi/connection.lua)
--   reject: function(reason), fails the handshake
--   parsed: function(id, stamp), returns a parsed certificate
--   sees_hellos: true if nginx.conf has a ClientHello handler
-- @treturn table the functions certificate and hello. Each wraps the handler that Ingresses use in that TLS phase. The wrapped
--   handler receives the port of an Ingress class that has its own addresses, or nil on the shared addresses.
function _M.new(deps)
    local ssl, listeners, connection = deps.ssl, deps.listeners, deps.connection

    --- Find the port and the listener of the current handshake.
    -- @tparam function read_server_name returns the SNI; each TLS phase has its own function for that
    -- @treturn table|nil the port, or nil if it belongs neither to a Gateway nor to an Ingress class
    -- @treturn table|false the listener
    -- @treturn string the normalized server name
    -- @treturn boolean whether the connection comes from `headgate explain`
    local function find_listener(read_server_name)
        if not listeners:in_use(deps.state:stamp()) then
            return nil
        end
        local address, number, explaining = connection.destination()
        local port = listeners:port(address, number)
        local name = normalize_name(read_server_name())
        if not port then
            return nil
        elseif port.class then
            return port
        end
        local listener = port.tls and listeners:choose(port, name)
        -- On a shared port, leave the handshake to the Ingresses if no listener has the name, or if the client sent no SNI.
        local names_listener = listener and name ~= ""
        if port.shared and not names_listener then
            return nil
        end
        return port, listener, name, explaining
    end

    --- Set one certificate for each key type, such as RSA and ECDSA. OpenSSL picks a type that the client supports.
    -- @treturn boolean whether any certificate was set
    local function set_certificates(listener, name)
        local set_by_algorithm = {}
        for _, candidate in ipairs(select_certificates(listener.certificates, name)) do
            local found = not set_by_algorithm[candidate.algorithm] and deps.parsed(candidate.certificate, deps.state:stamp())
            if found then
                local ok = true
                local is_first = next(set_by_algorithm) == nil
                if is_first then
                    ok = ssl.clear_certs() -- removes the certificate of nginx.conf
                end
                if ok then
                    set_by_algorithm[candidate.algorithm] = ssl.set_cert(found.chain) and ssl.set_priv_key(found.key)
                end
            end
        end
        return next(set_by_algorithm) ~= nil
    end

    local function request_client_certificate(listener)
        local authorities = listeners:authorities_of(listener)
        return authorities and ssl.verify_client(authorities, VERIFY_DEPTH)
    end

    --- Return the handler of the certificate phase. It sets the server certificate, and asks for a client certificate if needed.
    local function certificate(ingress_handler)
        return function()
            local port, listener, name, explaining = find_listener(ssl.server_name)
            local has_certificate = false
            if listener and not listener.closed then
                has_certificate = set_certificates(listener, name) or awaits_acme_certificate(listener, name)
            end
            -- `headgate explain` must be able to ask about any listener, so its handshake is never rejected.
            if explaining then
                return
            end
            -- The ClientHello handler has labelled the TLS session with the listener's client CAs. If the configuration has changed since,
            -- reject the handshake: a session must never be labelled with other CAs than the ones that verified it. A resumed session
            -- skips the verification, so only the label says which CAs it has passed. connection.ca_bundle_id() returns the label.
            local client_cas = has_certificate and listener.authorities or nil
            local must_check_label = client_cas or deps.sees_hellos
            if must_check_label and connection.ca_bundle_id() ~= client_cas then
                return deps.reject("client-ca-unavailable")
            elseif not port or port.class then
                return ingress_handler(port)
            elseif not has_certificate then
                return deps.reject(listener and "no-certificate" or "no-tls-listener")
            elseif not client_cas then
                return
            end
            local requested = request_client_certificate(listener)
            if not requested then
                return deps.reject("client-ca-unavailable")
            elseif listener.optional then
                connection.allow_invalid_certificate() -- also accept clients without a valid certificate
            else
                connection.require_valid_certificate()
            end
        end
    end

    --- Return the handler of the ClientHello phase. It decides whether nginx or the stream process serves the connection.
    -- @tparam function hand_over function(listener ID), passes the connection to the stream process
    local function hello(ingress_handler, hand_over)
        local server_name = require("ngx.ssl.clienthello").get_client_hello_server_name
        return function()
            local port, listener = find_listener(server_name)
            if not port or port.class then
                return ingress_handler(port)
            elseif listener and listener.stream then
                if listener.closed then
                    return hand_over(CLOSE_CONNECTION)
                end
                return hand_over(listener.id or CLOSE_CONNECTION)
            elseif not listener and port.stream then
                return hand_over(CLOSE_CONNECTION)
            end
            connection.enable_read_ahead() -- this connection stays in nginx
            if listener and listener.authorities then
                connection.bind_to_ca_bundle(listener.authorities) -- label the TLS session with the client CAs
            end
        end
    end

    return { certificate = certificate, hello = hello }
end

return _M

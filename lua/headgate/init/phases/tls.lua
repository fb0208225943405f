--- The phases of a TLS handshake: passthrough, session tickets and the choice of a certificate.
-- This module only assembles the handlers that nginx.conf calls. With TLS passthrough, nginx does not terminate TLS. It hands the
-- connection to the separate "stream process" (headgate-stream), which relays the encrypted bytes to the backend.
local cjson = require "cjson.safe"
local ssl = require "ngx.ssl"

local acme = require "headgate.listener.acme"
local certificate_probe = require "headgate.listener.certificate_probe"
local certificates = require "headgate.init.parts.certificates"
local client_certificate = require "headgate.filter.clientcertificate.handler"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local listener_handshakes = require "headgate.listener.handshakes"
local passthrough = require "headgate.listener.passthrough"
local reasons = require "headgate.telemetry.reason"
local routing = require "headgate.init.parts.routing"
local ticket_keys = require "headgate.ffi.ticket_keys"
local tickets = require "headgate.listener.tickets"

local ngx = ngx
local monotonic_now = core.now
-- The routes and certificates that the daemon has pushed. state:stamp() identifies their current version, for cached lookups.
local state = core.state
local group = core.group -- the data that the edge hosts share, used here for the session ticket keys
local router = routing.router
local listeners = routing.listeners

local _M = {}

local handshakes = listener_handshakes.new({
    ssl = ssl, listeners = listeners, state = state, connection = connection,
    reject = certificates.reject, -- fails the handshake
    parsed = certificates.parsed, -- returns a parsed certificate by its ID
    has_hello_handler = config.passthrough ~= nil, -- whether the ClientHello handler below runs before the certificate is chosen
})

-- The ClientHello handler is built from up to three layers: passthrough, ACME and session tickets. The layer added last runs first.
local on_client_hello

-- The passthrough layer. config.passthrough is the path of the stream process's Unix socket. The path is set whenever nginx must act on
-- the server name in the ClientHello, for example because a host uses TLS passthrough or a Gateway verifies client certificates.
if config.passthrough then
    -- Hands the connection to the stream process if the server name belongs to an Ingress host with TLS passthrough.
    local pass_through_ingress_host = passthrough.new({
        ngx = ngx, router = router, state = state, socket = config.passthrough,
        reserved = config.reserved, -- the hostname and namespace of headgate's dashboard
    })
    -- Hands the connection to the stream process, for a given TLS listener of a Gateway.
    local send_to_gateway_listener = passthrough.to_listener({ ngx = ngx, socket = config.passthrough })
    on_client_hello = handshakes.hello(pass_through_ingress_host, send_to_gateway_listener)
end

--- Report whether a hostname belongs to a different Ingress class than the address that the client connected to.
local function belongs_to_other_class(name)
    local stamp = state:stamp()
    local has_gateways_or_class_addresses = listeners:in_use(stamp)
    -- `port` describes what is served at the local address and port number of the connection.
    local port = has_gateways_or_class_addresses and listeners:port(connection.destination())
    return listeners:withholds(port, name, stamp) -- true if the hostname must not be served there
end

-- Wrap the handler, so that it first passes ACME TLS-ALPN-01 connections to the daemon.
if config.acme_socket then
    local send_to_daemon = passthrough.new_connection_sender({ ngx = ngx, socket = config.acme_socket })
    on_client_hello = acme.before_hello(on_client_hello, send_to_daemon, belongs_to_other_class)
end

-- Wrap the handler, so that it first installs the session ticket keys that the edge hosts share.
if config.ticket_seconds then
    on_client_hello = tickets.before_hello(on_client_hello, {
        group = group, seconds = config.ticket_seconds, now = monotonic_now, keys = ticket_keys,
    })
end

--- The ssl_client_hello_by_lua handler, or nil if none of the three layers is needed.
_M.pass_through = on_client_hello

--- The ssl_certificate_by_lua handler. certificates.of_host chooses the certificate where no Gateway listener does.
_M.choose_certificate = certificate_probe.before(handshakes.certificate(certificates.of_host), {
    ssl = ssl, dict = core.dict, decode = cjson.decode,
})

--- The content_by_lua handler for clients whose certificate nginx has rejected. The callback finds the request's route.
_M.refuse_certificate = client_certificate.new_rejection_handler(function(name, path)
    reasons.set(ngx, "client-certificate")
    local stamp = state:stamp()
    local port = routing.current_port(stamp)
    local ingress_class = port and port.class -- set only if the local address is dedicated to one Ingress class
    local host = router:in_class(ingress_class):host(name, stamp)
    return host and router:match(host, path)
end)

return _M

--- The phases of a TLS handshake: passthrough, session tickets and the choice of a certificate.
local ssl = require "ngx.ssl"

local acme = require "headgate.listener.acme"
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
local state = core.state
local group = core.group
local router = routing.router
local listeners = routing.listeners

local _M = {}

local handshakes = listener_handshakes.new({
    ssl = ssl, listeners = listeners, state = state, connection = connection,
    reject = certificates.reject, parsed = certificates.parsed,
    sees_hellos = config.passthrough ~= nil,
})

--- The ssl_client_hello_by_lua handler. nginx.conf uses it if TLS passthrough is on, a Gateway verifies client certificates,
-- The ssl_client_hello_by_lua handler. nginx.conf uses it if TLS passthrough is on, a Gateway verifies client certificates,
-- or the edge hosts share their session ticket keys. config.passthrough is the Unix socket of the stream process.
-- The first argument handles Ingress hosts, and the second passes on the connections of a Gateway's TLS listeners.
_M.pass_through = config.passthrough and handshakes.hello(
    passthrough.new({
        ngx = ngx, router = router, state = state, socket = config.passthrough,
        reserved = config.reserved,
    }),
    passthrough.to_listener({ ngx = ngx, socket = config.passthrough }))

--- Report whether a hostname belongs to a different Ingress class than the address that the client connected to.
local function belongs_to_other_class(name)
    local stamp = state:stamp()
    -- in_use is false if there are no Gateways and no classes with their own addresses. A port describes a local address and port.
    local port = listeners:in_use(stamp) and listeners:port(connection.destination())
    return listeners:withholds(port, name, stamp)
end

-- Wrap the handler, so that it first passes ACME TLS-ALPN-01 connections to the daemon.
if config.acme_socket then
    _M.pass_through = acme.before_hello(_M.pass_through,
        passthrough.new_connection_sender({ ngx = ngx, socket = config.acme_socket }), belongs_to_other_class)
end

-- Wrap the handler, so that it first installs the session ticket keys that the edge hosts share.
if config.ticket_seconds then
    _M.pass_through = tickets.before_hello(_M.pass_through, {
        group = group, seconds = config.ticket_seconds, now = monotonic_now, keys = ticket_keys,
    })
end

--- The ssl_certificate_by_lua handler.
_M.choose_certificate = handshakes.certificate(certificates.of_host)

--- The content_by_lua handler for clients whose certificate nginx has rejected. The callback finds the request's route.
_M.refuse_certificate = client_certificate.refusal(function(name, path)
    reasons.set(ngx, "client-certificate")
    local stamp = state:stamp()
    local port = routing.current_port(stamp)
    local host = router:in_class(port and port.class):host(name, stamp)
    return host and router:match(host, path)
end)

return _M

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
local steady = core.now
local view = core.state
local group = core.group
local own_router = routing.router
local own_listeners = routing.listeners

local _M = {}

local handshakes = listener_handshakes.new({
    ssl = ssl, listeners = own_listeners, state = view, connection = connection,
    reject = certificates.reject, parsed = certificates.parsed,
    sees_hellos = config.passthrough ~= nil,
})

--- ssl_client_hello_by_lua, while TLS is passed through, a Gateway verifies clients, or the group
-- shares its session tickets.
_M.pass_through = config.passthrough and handshakes.hello(
    passthrough.new({
        ngx = ngx, router = own_router, state = view, socket = config.passthrough,
        reserved = config.reserved,
    }),
    passthrough.to_listener({ ngx = ngx, socket = config.passthrough }))

--- Does a name belong to another Ingress class than the address of the handshake?
local function withheld(name)
    local stamp = view:stamp()
    local port = own_listeners:in_use(stamp) and own_listeners:port(connection.destination())
    return own_listeners:withholds(port, name, stamp)
end

if config.acme_socket then
    _M.pass_through = acme.before_hello(_M.pass_through,
        passthrough.giver({ ngx = ngx, socket = config.acme_socket }), withheld)
end

if config.ticket_seconds then
    _M.pass_through = tickets.before_hello(_M.pass_through, {
        group = group, seconds = config.ticket_seconds, now = steady, keys = ticket_keys,
    })
end

--- ssl_certificate_by_lua.
_M.choose_certificate = handshakes.certificate(certificates.of_host)

--- content_by_lua for clients whose certificate nginx has refused.
_M.refuse_certificate = client_certificate.refusal(function(name, path)
    reasons.set(ngx, "client-certificate")
    local stamp = view:stamp()
    local port = routing.current_port(stamp)
    local host = own_router:in_class(port and port.class):host(name, stamp)
    return host and own_router:match(host, path)
end)

return _M

--- The phases of a TLS handshake: passthrough, session tickets and the choice of a certificate.
local ffi = require "ffi"
local ssl = require "ngx.ssl"

local acme = require "headgate.listener.acme"
local certificate = require "headgate.listener.certificate"
local client_certificate = require "headgate.filter.clientcertificate.handler"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local filter_counters = require "headgate.telemetry.filter_counters"
local listener_handshakes = require "headgate.listener.handshakes"
local lru_cache = require "headgate.listener.lru_cache"
local passthrough = require "headgate.listener.passthrough"
local reason_list = require "headgate.telemetry.reason_list"
local reasons = require "headgate.telemetry.reason"
local routing = require "headgate.init.parts.routing"
local ticket_keys = require "headgate.ffi.ticket_keys"
local tickets = require "headgate.listener.tickets"

local ngx = ngx
local steady = core.now
local own_report = core.report
local view = core.state
local settings = core.settings
local has_host = core.has_host
local group = core.group
local own_router = routing.router
local own_listeners = routing.listeners

local _M = {}

-- A parsed certificate takes about 10 KiB in each of up to 64 workers. A cache miss makes a full
-- handshake 2.6 times as expensive.
local CERTIFICATES = 1024

--- Free a parsed certificate. OpenSSL counts the references of open connections itself.
local function free_certificate(parsed)
    local chain, key = parsed.chain, parsed.key
    parsed.chain, parsed.key = nil, nil
    if chain then
        ffi.C.ngx_http_lua_ffi_free_cert(ffi.gc(chain, nil))
        ffi.C.ngx_http_lua_ffi_free_priv_key(ffi.gc(key, nil))
    end
end

local certificates = view:kind("cert", certificate.build_certificate)

local handshake_counters = {}
for reason in pairs(reason_list.handshakes) do
    handshake_counters[reason] =
        filter_counters.new(ngx.shared.headgate_metrics, "tls_failures_total", reason)
end

--- Fail the handshake, and count it.
local function reject(reason)
    handshake_counters[reason]()
    return ngx.exit(ngx.ERROR)
end

local certificate_of_host, parsed_certificate = certificate.new({
    ssl = ssl, state = view, settings = settings, report = own_report,
    sni = view:kind("sni", certificate.build_sni),
    certificates = certificates, reject = reject,
    has_host = function(name, suffix)
        return not name:find("/", 1, true) and has_host(name .. suffix)
    end,
    cache = lru_cache.new(CERTIFICATES, function(parsed, id)
        free_certificate(parsed)
        if id then
            certificates:forget(id)
        end
    end),
    log = function(...) ngx.log(ngx.ERR, ...) end,
})

local handshakes = listener_handshakes.new({
    ssl = ssl, listeners = own_listeners, state = view, connection = connection, reject = reject,
    parsed = parsed_certificate, sees_hellos = config.passthrough ~= nil,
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
_M.choose_certificate = handshakes.certificate(certificate_of_host)

--- content_by_lua for clients whose certificate nginx has refused.
_M.refuse_certificate = client_certificate.refusal(function(name, path)
    reasons.set(ngx, "client-certificate")
    local stamp = view:stamp()
    local port = routing.current_port(stamp)
    local host = own_router:in_class(port and port.class):host(name, stamp)
    return host and own_router:match(host, path)
end)

return _M

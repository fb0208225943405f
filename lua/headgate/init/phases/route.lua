--- The first phase of a request, which matches a route and selects the location that serves it.
-- `headgate explain` runs the same code on its own sockets, with parts that record each decision.
local cjson = require "cjson.safe"
local base = require "resty.core.base"

local acme = require "headgate.listener.acme"
local ambiguity = require "headgate.route.protection.ambiguity"
local backend = require "headgate.route.backend"
local balancing = require "headgate.init.parts.balancing"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local explain = require "headgate.route.explain"
local filtering = require "headgate.init.parts.filtering"
local forwarding = require "headgate.http.forwarding"
local global_rules = require "headgate.route.global_rules"
local guarded = require "headgate.route.guarded"
local h2c = require "headgate.listener.h2c"
local handover = require "headgate.route.handover"
local last_request = require "headgate.listener.last_request"
local limited = require "headgate.route.limited"
local overload = require "headgate.init.parts.overload"
local passthrough = require "headgate.listener.passthrough"
local request = require "headgate.route.request"
local request_head = require "headgate.http.request_head"
local responses = require "headgate.route.responses"
local rewrite_target = require "headgate.route.rewrite_target"
local routing = require "headgate.init.parts.routing"
local telemetry = require "headgate.init.parts.telemetry"
local uploads = require "headgate.route.uploads"

local ngx = ngx
local meta = core.meta
local own_report = core.report
local own_counters = core.counters
local view = core.state
local settings = core.settings
local client_lists = core.client_lists
local variables = core.variables
local get = core.get
local handed = core.handover
local headers = core.headers
local status_now = core.status
local own_peers = balancing.peers
local upstreams = balancing.upstreams
local regex_runs = routing.regex_time
local re = routing.re
local find_or_refuse = routing.find_or_refuse
local own_router = routing.router
local by_listener = routing.by_listener
local whole_router = routing.whole_router
local own_ids = telemetry.request_ids
local own_metrics = telemetry.metrics
local tracer = telemetry.tracer
local own_bodies = filtering.bodies
local own_filters = filtering.filters

local _M = {}

local remove_forged = forwarding.new({
    names = config.forwarding, get = get, clear = ngx.req.clear_header, list = headers.list,
    trusts = config.trusts,
})

local for_rules = {
    ngx = ngx, get = get, re = re, config = config, state = view, report = own_report,
    restart_regexes = regex_runs.restart,
    rules = view:kind("setting", global_rules.build), router = whole_router,
}
--- header_filter_by_lua, where headers are set for all hosts.
_M.set_headers = global_rules.header_filter(for_rules)

--- Make a request phase: that of clients, or that of explain, which brings some parts of its own.
local function new_route(o)
    local context = {
        ngx = ngx, variables = variables, config = config, state = view, shedding = o.shedding,
        router = o.router, handover = o.handover, metrics = o.metrics, explain = o.explain,
        limited = o.limited, uploads = o.uploads,
        responses = responses.new({
            ngx = ngx, get = get, settings = settings, re_find = find_or_refuse,
        }),
        headers = {
            remove_forged = remove_forged, find = headers.find, set_request_id = own_ids.set,
            write = o.head or function() end,
        },
    }
    local own_ambiguity = ambiguity.new({
        router = o.unwatched or o.router, filters = own_filters, loose = config.loose_paths,
    })
    local own_backend = backend.new(context, {
        upstreams = o.upstreams, random = math.random, peers = o.peers, bodies = o.bodies,
        rewrite_target = rewrite_target.new({
            ngx = ngx, get = get, re_find = find_or_refuse, sent = o.sent,
        }),
    })
    local own_guarded = guarded.new(context, {
        filters = own_filters, backend = own_backend, ambiguity = own_ambiguity,
        clients = o.clients, plain_steps = o.plain_steps,
    })
    local route = request.new(context, {
        backend = own_backend, guarded = own_guarded, ambiguity = own_ambiguity,
        settings = settings, report = own_report, hang_up = o.hang_up, trace = o.trace,
        misdirected = config.passthrough and passthrough.misdirected,
    })
    return regex_runs.timed(global_rules.around(route, for_rules, o.refused))
end

--- server_rewrite_by_lua: function(scheme).
_M.route = last_request.around(new_route({
    router = by_listener(own_router), hang_up = connection.hang_up, shedding = overload.shedding,
    upstreams = upstreams, clients = client_lists, handover = handed,
    peers = own_peers, metrics = config.metrics and own_metrics or nil, bodies = own_bodies,
    trace = tracer and tracer.begin, plain_steps = config.plain_steps,
    limited = limited.new(config, upstreams),
    uploads = uploads.new({
        config = config, get = get, bodies = own_bodies, defer = core.cleanups.defer,
    }),
    head = not config.trusts and request_head.new(variables, headers.list),
}), { get = get, counters = own_counters, load = config.load })

if config.acme then
    _M.route = acme.around(_M.route, {
        ngx = ngx, get = get, meta = meta, decode = cjson.decode,
        withheld = function(name)
            local stamp = view:stamp()
            return routing.listeners:withholds(routing.current_port(stamp), name, stamp)
        end,
    })
end

--- The same where nginx cannot tell HTTP/2 from HTTP/1.1, and rewrite_by_lua of its preface.
_M.route_or_h2c, _M.switch_to_h2c = h2c.new({ ngx = ngx, status = status_now, route = _M.route })

local watched = explain.watch({
    router = whole_router, upstreams = upstreams,
    clients = client_lists, address = function() return ngx.var.remote_addr end,
    publish = function(seen) ngx.var.headgate_explain = cjson.encode(seen) end,
    revision = function() return view:committed() end,
})
--- server_rewrite_by_lua of the sockets of `headgate explain`: function(scheme).
_M.explain = explain.phase({
    var = ngx.var,
    route = new_route({
        router = watched.router, upstreams = watched.upstreams, clients = watched.clients,
        unwatched = whole_router, explain = watched,
        -- Explained requests have no log phase, which would clear what was handed over.
        handover = handover.new({ get_request = base.get_request }),
        sent = function(target) ngx.var.headgate_target = target end,
        refused = watched.refused, hang_up = function() return ngx.exit(ngx.HTTP_FORBIDDEN) end,
    }),
})
--- content_by_lua of the peer that explained requests are sent to.
_M.explained = explain.echo({ ngx = ngx, encode = cjson.encode })

return _M

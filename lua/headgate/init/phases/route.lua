--- The first phase of a request, which matches a route and selects the location that serves it.
-- `headgate explain` runs the same code on its own sockets, with parts that record each decision.
-- This module contains no routing logic. It runs once when nginx loads, and assembles the handlers from the modules in route/.
-- A call such as acme.around(handler, ...) returns a new handler that does its own work, and passes other requests on to `handler`.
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
local meta = core.meta -- a shared dict, used here for the tokens of ACME challenges
local worker_report = core.report
local counters = core.counters
local state = core.state -- the configuration that the daemon has pushed; stamp() identifies its version
local settings = core.settings
local client_lists = core.client_lists
local variables = core.variables
local get_variable = core.get
local request_handover = core.handover
local headers = core.headers
local response_status = core.status
local peer_registry = balancing.peers
local upstreams = balancing.upstreams
local regex_timer = routing.regex_time
local re = routing.re
local find_or_refuse = routing.find_or_refuse -- like re.find, but responds with 503 if the regex engine fails
local router = routing.router
local by_listener = routing.by_listener -- wraps a router so that it takes the request's Gateway listener into account
local whole_router = routing.whole_router -- a router that keeps all fields of each route, which `headgate explain` needs
local request_ids = telemetry.request_ids
local metrics = telemetry.metrics
local tracer = telemetry.tracer
local body_space = filtering.bodies
local filters = filtering.filters

local _M = {}

local remove_forged_headers = forwarding.new({
    names = config.forwarding, get = get_variable, clear = ngx.req.clear_header, list = headers.list,
    trusts = config.trusts, -- whether any proxy in front of headgate is trusted
})

-- Global rules apply to all hostnames, for example blocked user agents. state:kind caches their compiled form in each worker.
local global_rule_deps = {
    ngx = ngx, get = get_variable, re = re, config = config, state = state, report = worker_report,
    restart_regexes = regex_timer.restart,
    rules = state:kind("setting", global_rules.build), router = whole_router,
}
--- The header_filter_by_lua handler that sets the response headers that are configured for all hostnames.
_M.set_headers = global_rules.header_filter(global_rule_deps)

--- Build a routing handler. It is built twice, for client traffic and for `headgate explain`. deps holds the dependencies that differ.
--
-- For both:
--   router, upstreams, clients  look up routes, upstreams and IP allow-lists
--   handover     passes the routing result to later phases
--   hang_up      ends a request for which there is no listener
-- Only for client traffic:
--   shedding     rejects requests under overload
--   peers        counts the requests in progress per endpoint
--   limited      picks the nginx locations that enforce concurrency limits
--   uploads      decides whether to stream a request body
--   bodies       reserves disk space for buffered bodies
--   head         writes the headers of the backend request; false if there are trusted proxies
--   plain_steps  the nginx location whose simple filters may run in the routing phase
--   metrics, trace  count and trace requests
-- Only for `headgate explain`:
--   explain      records the decisions
--   unwatched    a router that records nothing
--   sent         receives the target of a rewritten request
--   refused      receives the reason why a rule for all hosts has blocked the request
local function new_route_handler(deps)
    local context = {
        ngx = ngx, variables = variables, config = config, state = state, shedding = deps.shedding,
        router = deps.router, handover = deps.handover, metrics = deps.metrics, explain = deps.explain,
        limited = deps.limited, uploads = deps.uploads,
        responses = responses.new({
            ngx = ngx, get = get_variable, settings = settings, re_find = find_or_refuse,
        }),
        headers = {
            remove_forged = remove_forged_headers, find = headers.find, set_request_id = request_ids.set,
            write = deps.head or function() end,
        },
    }
    -- Keeps a path that a backend may read differently than nginx from bypassing an access check. With loose_paths, that includes
    -- paths that differ only in case or in a trailing slash.
    local ambiguity_check = ambiguity.new({
        router = deps.unwatched or deps.router, filters = filters, loose = config.loose_paths,
    })
    local backend_selector = backend.new(context, {
        upstreams = deps.upstreams, random = math.random, peers = deps.peers, bodies = deps.bodies,
        rewrite_target = rewrite_target.new({
            ngx = ngx, get = get_variable, re_find = find_or_refuse, sent = deps.sent,
        }),
    })
    -- Handles the routes that have filters or an IP allow-list.
    local guarded_routes = guarded.new(context, {
        filters = filters, backend = backend_selector, ambiguity = ambiguity_check,
        clients = deps.clients, plain_steps = deps.plain_steps,
    })
    local route = request.new(context, {
        backend = backend_selector, guarded = guarded_routes, ambiguity = ambiguity_check,
        settings = settings, report = worker_report, hang_up = deps.hang_up, trace = deps.trace,
        misdirected = config.passthrough and passthrough.misdirected, -- detects requests for a TLS passthrough host that need a 421
    })
    -- Each request first gets a fresh time budget for regexes, then passes the rules for all hosts, and is then routed.
    return regex_timer.timed(global_rules.around(route, global_rule_deps, deps.refused))
end

local route_client_request = new_route_handler({
    router = by_listener(router), hang_up = connection.hang_up, shedding = overload.shedding,
    upstreams = upstreams, clients = client_lists, handover = request_handover,
    peers = peer_registry, metrics = config.metrics and metrics or nil, bodies = body_space,
    trace = tracer and tracer.begin, plain_steps = config.plain_steps,
    limited = limited.new(config, upstreams),
    uploads = uploads.new({
        config = config, get = get_variable, bodies = body_space, defer = core.cleanups.defer,
    }),
    head = not config.trusts and request_head.new(variables, headers.list),
})

--- The server_rewrite_by_lua handler for client traffic. It takes the scheme: "http", "https", or "forwarded" behind a trusted proxy.
-- The wrapper ends HTTP/1 keepalive in a worker that a reload has replaced.
_M.route = last_request.around(route_client_request, { get = get_variable, counters = counters, load = config.load })

-- Serve ACME HTTP-01 tokens before routing, unless the hostname belongs to another Ingress class than the local address.
if config.acme then
    _M.route = acme.around(_M.route, {
        ngx = ngx, get = get_variable, meta = meta, decode = cjson.decode,
        withheld = function(name)
            local stamp = state:stamp()
            return routing.listeners:withholds(routing.current_port(stamp), name, stamp)
        end,
    })
end

--- For nginx versions that cannot serve cleartext HTTP/2 (h2c) and HTTP/1.1 on one port. route_or_h2c replaces `route` and
-- detects the HTTP/2 preface. switch_to_h2c is the rewrite_by_lua handler that then switches the connection.
_M.route_or_h2c, _M.switch_to_h2c = h2c.new({ ngx = ngx, status = response_status, route = _M.route })

-- Wrappers around the real lookups, which record each result for `headgate explain`.
local recorder = explain.watch({
    router = whole_router, upstreams = upstreams,
    clients = client_lists, address = function() return ngx.var.remote_addr end,
    publish = function(decisions) ngx.var.headgate_explain = cjson.encode(decisions) end,
    revision = function() return state:committed() end,
})
--- The server_rewrite_by_lua handler of the sockets that `headgate explain` uses. It takes the scheme.
_M.explain = explain.phase({
    var = ngx.var,
    route = new_route_handler({
        router = recorder.router, upstreams = recorder.upstreams, clients = recorder.clients,
        unwatched = whole_router, explain = recorder,
        -- Use a separate store for the routing result, because these requests have no log phase that would clear it.
        handover = handover.new({ get_request = base.get_request }),
        sent = function(target) ngx.var.headgate_target = target end,
        refused = recorder.refused, hang_up = function() return ngx.exit(ngx.HTTP_FORBIDDEN) end,
    }),
})
--- The content_by_lua handler of the fake backend that receives the requests of `headgate explain`.
_M.explained = explain.echo({ ngx = ngx, encode = cjson.encode })

return _M

--- The first phase of a request, which matches a route and selects the location that serves it. `headgate explain` sends dry-run requests
-- to separate sockets. They pass through the same code, and each decision is recorded.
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
local loose_screen = require "headgate.route.protection.loose_screen"
local overload = require "headgate.init.parts.overload"
local passthrough = require "headgate.listener.passthrough"
local quic_stream = require "headgate.ffi.quic_stream"
local request = require "headgate.route.request"
local responses = require "headgate.route.responses"
local rewrite_target = require "headgate.route.rewrite_target"
local routing = require "headgate.init.parts.routing"
local stream_end = require "headgate.listener.stream_end"
local telemetry = require "headgate.init.parts.telemetry"
local uploads = require "headgate.route.uploads"

local ngx = ngx
local meta = core.meta
local worker_report = core.report
local counters = core.counters
local state = core.state
local settings = core.settings
local ip_allow_lists = core.client_lists
local variables = core.variables
local get_variable = core.get
local request_handover = core.handover
local headers = core.headers
local response_status = core.status
local peer_registry = balancing.peers
local upstreams = balancing.upstreams
local regex_budget = routing.regex_time
local re = routing.re
local find_or_respond_503 = routing.find_or_respond_503
local router = routing.router
local make_listener_aware = routing.make_listener_aware
local detailed_router = routing.detailed_router
local request_ids = telemetry.request_ids
local metrics = telemetry.metrics
local tracer = telemetry.tracer
local body_space = filtering.bodies
local filters = filtering.filters

local _M = {}

local remove_forged_headers = forwarding.new({
    names = config.forwarding, get = get_variable, clear = ngx.req.clear_header, list = headers.list,
    trusts = config.trusts,
})

local global_rule_deps = {
    ngx = ngx, get = get_variable, re = re, config = config, state = state, report = worker_report,
    restart_regexes = regex_budget.restart,
    rules = state:kind("setting", global_rules.build), router = detailed_router,
    failure_reason = function() return telemetry.failures.reason_so_far(response_status()) end,
}
_M.set_headers = global_rules.header_filter(global_rule_deps)

--- Build a routing handler. There are two: one for client traffic, and one for `headgate explain`. `deps` holds what differs between them,
-- and a field that is missing turns its feature off. The second result continues with a request that has moved to a "_waiting" location.
local function new_route_handler(deps)
    local context = {
        ngx = ngx, variables = variables, config = config, state = state, shedding = deps.shedding,
        router = deps.router, handover = deps.handover, metrics = deps.metrics, explain = deps.explain,
        limited = deps.concurrency_limits, uploads = deps.uploads, isolate_login = deps.isolate_login,
        responses = responses.new({
            ngx = ngx, get = get_variable, settings = settings, re_find = find_or_respond_503,
        }),
        headers = { remove_forged = remove_forged_headers, find = headers.find, set_request_id = request_ids.set },
    }
    local unrecorded_router = deps.unrecorded_router or deps.router -- `headgate explain` must not record the lookups of other readings
    local ambiguity_check = ambiguity.new({ router = unrecorded_router, filters = filters, loose = config.loose_paths })
    local backend_selector = backend.new(context, {
        upstreams = deps.upstreams, random = balancing.logins.random, peers = deps.peers, bodies = deps.body_space,
        is_login = balancing.logins.is_login,
        rewrite_target = rewrite_target.new({
            ngx = ngx, get = get_variable, re_find = find_or_respond_503, on_rewrite = deps.on_rewrite,
        }),
    })
    local guarded_routes = guarded.new(context, {
        filters = filters, backend = backend_selector, ambiguity = ambiguity_check,
        clients = deps.ip_allow_lists, default_filter_location = deps.default_filter_location,
    })
    local serve_request = request.new(context, {
        backend = backend_selector, guarded = guarded_routes, ambiguity = ambiguity_check,
        settings = settings, meta = meta, report = worker_report, hang_up = deps.on_no_listener, trace = deps.begin_trace,
        loose_screen = config.loose_paths and loose_screen.new(unrecorded_router, config.loose_paths),
        misdirected = config.passthrough and passthrough.misdirected,
    })
    local handler = regex_budget.timed(global_rules.around(serve_request, global_rule_deps, deps.on_global_rejection))
    return handler, regex_budget.timed(backend_selector.continue)
end

local route_client_request, continue_routing = new_route_handler({
    router = make_listener_aware(router),
    upstreams = upstreams,
    ip_allow_lists = ip_allow_lists,
    handover = request_handover,
    on_no_listener = connection.hang_up,
    shedding = overload.shedding,
    peers = peer_registry,
    isolate_login = balancing.logins.isolate,
    metrics = config.metrics and metrics or nil,
    begin_trace = tracer and tracer.begin,
    body_space = body_space,
    -- The name of the nginx location for routes that have filters ("steps") and default proxy settings ("plain"). A request starts in
    -- "location /", which has the same proxy settings. So such a route can often run its filters there, and save an internal redirect.
    default_filter_location = config.plain_steps,
    concurrency_limits = limited.new(config, upstreams),
    uploads = uploads.new({
        config = config, get = get_variable, bodies = body_space, defer = core.cleanups.defer,
        continues_handshake = balancing.logins.continues_handshake,
    }),
})

--- The rewrite_by_lua handler of the locations in which a request with a large body waits for a Service.
_M.wait = continue_routing

if config.http3 then
    route_client_request = stream_end.around(route_client_request, {
        ngx = ngx, get = get_variable, body_length = variables.body_length, ends_after_headers = quic_stream.ends_after_headers,
    })
end

--- The server_rewrite_by_lua handler for client traffic. It takes the scheme: "http", "https", or "forwarded" behind a trusted proxy.
_M.route = last_request.around(route_client_request, {
    counters = counters, load_number = config.load,
    max_requests = config.keepalive_requests, is_first_step = balancing.logins.is_first_step,
})

if config.acme then
    _M.route = acme.around(_M.route, {
        ngx = ngx, get = get_variable, meta = meta, decode = cjson.decode,
        is_in_other_class = function(name)
            local stamp = state:stamp()
            return routing.listeners:withholds(routing.current_port(stamp), name, stamp)
        end,
    })
end

--- These two handlers are for nginx versions that cannot serve cleartext HTTP/2 (h2c) and HTTP/1.1 on one port:
--   route_or_h2c   takes the place of _M.route, and also detects the HTTP/2 preface
--   switch_to_h2c  is the rewrite_by_lua handler that then switches the connection to HTTP/2
_M.route_or_h2c, _M.switch_to_h2c = h2c.new({ ngx = ngx, status = response_status, route = _M.route })

-- For `headgate explain`, wrap the router, the upstreams and the IP allow-lists, so that the result of each lookup is recorded.
local explain_recorder = explain.watch({
    router = detailed_router, upstreams = upstreams,
    clients = ip_allow_lists, address = function() return ngx.var.remote_addr end,
    publish = function(decisions) ngx.var.headgate_explain = cjson.encode(decisions) end,
    revision = function() return state:committed() end,
})
_M.explain = explain.phase({
    var = ngx.var,
    route = new_route_handler({
        router = explain_recorder.router,
        upstreams = explain_recorder.upstreams,
        ip_allow_lists = explain_recorder.clients,
        explain = explain_recorder,
        -- The ambiguity check looks up other paths than the requested one. Those lookups must not be recorded.
        unrecorded_router = detailed_router,
        -- Use a separate store for the routing result, because these requests have no log phase that would clear it.
        handover = handover.new({ get_request = base.get_request }),
        on_rewrite = function(target) ngx.var.headgate_target = target end,
        on_global_rejection = explain_recorder.refused,
        on_no_listener = function() return ngx.exit(ngx.HTTP_FORBIDDEN) end,
    }),
})
_M.explained = explain.echo({ ngx = ngx, encode = cjson.encode })

return _M

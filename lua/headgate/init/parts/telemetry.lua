--- Creates the objects that observe requests: request IDs, metrics and, if enabled, the tracer.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local base = require "resty.core.base"

local balancing = require "headgate.init.parts.balancing"
local class_suffix = require("headgate.route.class").suffix
local client_samples = require "headgate.telemetry.client_samples"
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local failure_report = require "headgate.telemetry.failure_report"
local failures = require "headgate.telemetry.failures"
local peers_by_address = require("headgate.upstream.runtime").peers_by_address
local metrics = require "headgate.telemetry.metrics"
local series_label = require "headgate.telemetry.series_label"
local outcome = require "headgate.ffi.outcome"
local request_fields = require "headgate.ffi.request_fields"
local request_id = require "headgate.telemetry.request_id"
local respond = require "headgate.http.respond"
local route_policy = require "headgate.upstream.route_policy"
local routing = require "headgate.init.parts.routing"
local gateway_hosts = require "headgate.route.matching.hosts"
local traceparent = require "headgate.telemetry.traceparent"
local tracing = require "headgate.telemetry.tracing"
local traffic = require "headgate.telemetry.traffic"
local upstream_report = require "headgate.telemetry.upstream_report"

local ngx = ngx
local config_dict = core.dict
local monotonic_now = core.now
local yield = core.yield
local state = core.state
local variables = core.variables
local get_variable = core.get
local handover = core.handover
local headers = core.headers
local peer_registry = balancing.peers
local hosts = routing.hosts

local request_ids = request_id.new({ set = variables.set, nginx = ffi.C })

-- The next two functions replace ngx.now and ngx.req.start_time, which LuaJIT cannot compile because they end in a tail call to C. Each
-- function below calls the same C code, but avoids the tail call by storing the result in a variable first.

local function request_age()
    local seconds = ffi.C.ngx_http_lua_ffi_now()
        - ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

local function request_start()
    local seconds = ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

-- The next three functions let the metrics module drop the metrics of deleted routes and upstreams. It stores the metrics of each under one
-- string, the "label". For example, the label "shop.example.com\nshop/web\nweb\n80" has a route's hostname, its Ingress, and the name and
-- port of its Service.

local has_gateway_route = gateway_hosts.label_finder({
    state = state, hosts = hosts, listeners = routing.listeners,
})

local function has_ingress_class_route(hostname, label)
    local stamp = state:stamp()
    for _, class in ipairs(routing.listeners:classes(stamp)) do
        local host = hosts:peek(hostname .. class_suffix(class.name), stamp)
        if host and series_label.has_label(host, label) then
            return true
        end
    end
    return false
end

local function is_label_in_use(label)
    local upstream_id = series_label.upstream_of(label) -- nil for the label of a route
    if upstream_id then
        return config_dict:get("upstream/" .. upstream_id) ~= nil
    end
    local hostname = series_label.host_of(label)
    local host = hosts:peek(hostname, state:stamp())
    if host ~= nil and series_label.has_label(host, label) then
        return true
    end
    return has_ingress_class_route(hostname, label) or has_gateway_route(hostname, label)
end

ffi.cdef('int headgate_usleep(unsigned microseconds) __asm__("usleep");')

local function block_for_a_millisecond()
    ffi.C.headgate_usleep(1000)
    ngx.update_time() -- the keys of a shared dict expire by nginx's cached clock
end

local upstream_reports = config.metrics and upstream_report.new({
    dict = ngx.shared.headgate_failures, variables = variables, encode = cjson.encode, now = ngx.now,
})

local request_metrics = metrics.new({
    dict = ngx.shared.headgate_metrics, get = get_variable, now = ngx.now,
    numbers = variables,
    fields = request_fields,
    age = request_age,
    exists = is_label_in_use,
    handover = handover, peers = peer_registry,
    traffic = config.metrics and traffic.new({ dict = ngx.shared.headgate_traffic, now = ngx.now }),
    clients = config.metrics and client_samples.new({
        dict = ngx.shared.headgate_traffic, get = get_variable, now = ngx.now, random = math.random,
    }),
    on_retries = upstream_reports and upstream_reports.add_retries,
    yield = yield, block = block_for_a_millisecond,
})

if config.metrics then
    balancing.request_scanner.on_answer = function(label) request_metrics:note_open_answer(label) end
end

local function lacks_source_port(address)
    local upstream_state = peer_registry.runtimes[handover.upstream() or ""]
    local peer = upstream_state and peers_by_address(upstream_state)[address]
    -- When a connect finds no free port, no_ports_until is set to a time in the near future.
    return peer and monotonic_now() < (peer.no_ports_until or 0)
end

local failure_reports = config.metrics and failure_report.new({
    dict = ngx.shared.headgate_failures, get = get_variable, encode = cjson.encode, now = ngx.now, exiting = ngx.worker.exiting,
    label = handover.label,
})
local failure_tracker = failures.new({
    ngx = ngx, get = get_variable, lacks_source_port = lacks_source_port, is_body_unsent = balancing.is_body_unsent,
    outcome = outcome, has_lost_login = balancing.logins.has_lost_connection, is_inspected = respond.is_inspected,
    was_abandoned = handover.was_abandoned,
    body_limit = function() return route_policy.parse_with_body_limit(get_variable("headgate_policy") or "").max_body end,
    report = failure_reports and failure_reports.add,
})

local trace_ids = traceparent.generator()
local tracer = config.tracing and tracing.new({
    settings = config.tracing, dict = ngx.shared.headgate_traces, get = get_variable, handover = handover,
    req = ngx.req, ids = trace_ids, random = math.random, now = monotonic_now,
    may_have = headers.may_have,
    append = variables.append,
    later = core.timers.later,
    started = request_start, age = request_age,
    clock = tracing.clock,
})

return {
    request_ids = request_ids,
    metrics = request_metrics,
    failures = failure_tracker,
    failure_reports = failure_reports,
    upstream_reports = upstream_reports,
    trace_ids = trace_ids,
    tracer = tracer,
}

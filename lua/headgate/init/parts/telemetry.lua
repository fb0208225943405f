--- Creates the objects that observe requests: request IDs, metrics and, if enabled, the tracer.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local base = require "resty.core.base"

local balancing = require "headgate.init.parts.balancing"
local class_suffix = require("headgate.route.class").suffix
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local failure_report = require "headgate.telemetry.failure_report"
local failures = require "headgate.telemetry.failures"
local known_of = require("headgate.upstream.runtime").known_of
local metrics = require "headgate.telemetry.metrics"
local outcome = require "headgate.ffi.outcome"
local request_fields = require "headgate.ffi.request_fields"
local request_id = require "headgate.telemetry.request_id"
local routing = require "headgate.init.parts.routing"
local rule_hosts = require "headgate.route.matching.hosts"
local traceparent = require "headgate.telemetry.traceparent"
local tracing = require "headgate.telemetry.tracing"
local traffic = require "headgate.telemetry.traffic"

local ngx = ngx
local dict = core.dict
local steady = core.now
local pause = core.yield
local view = core.state
local variables = core.variables
local get = core.get
local handed = core.handover
local headers = core.headers
local own_peers = balancing.peers
local hosts = routing.hosts

local own_ids = request_id.new({ set = variables.set, nginx = ffi.C })

--- Seconds since the current request began, by the wall clock. From the functions behind
-- ngx.now and ngx.req.start_time, which end in calls of a built-in (see variable.lua).
local function request_age()
    local seconds = ffi.C.ngx_http_lua_ffi_now()
        - ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

--- When the current request began, likewise.
local function request_start()
    local seconds = ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

local on_a_listener = rule_hosts.label_finder({
    state = view, hosts = hosts, listeners = routing.listeners,
})

--- Does the host of some Ingress class with addresses of its own have the label?
local function in_a_class(name, label)
    local stamp = view:stamp()
    for _, class in ipairs(routing.listeners:classes(stamp)) do
        local host = hosts:peek(name .. class_suffix(class.name), stamp)
        if host and metrics.has_label(host, label) then
            return true
        end
    end
    return false
end

--- Is the route or upstream of a metrics series still pushed?
local function has_route(label)
    local id = metrics.upstream_of(label)
    if id then
        return dict:get("upstream/" .. id) ~= nil
    end
    local host = hosts:peek(metrics.host_of(label), view:stamp())
    return host ~= nil and metrics.has_label(host, label)
        or in_a_class(metrics.host_of(label), label)
        or on_a_listener(metrics.host_of(label), label)
end

local own_metrics = metrics.new({
    dict = ngx.shared.headgate_metrics, get = get, now = ngx.now,
    numbers = variables, fields = request_fields, handover = handed,
    age = request_age, peers = own_peers, exists = has_route,
    traffic = config.metrics and traffic.new({ dict = ngx.shared.headgate_traffic, now = ngx.now }),
    yield = pause,
})

--- Has upstream/source_ports.lua just found that no source port is left for an endpoint?
local function lacks_source_port(address)
    local runtime = own_peers.runtimes[handed.upstream() or ""]
    local peer = runtime and known_of(runtime)[address]
    return peer and steady() < (peer.no_ports_until or 0)
end

local failure_reports = config.metrics and failure_report.new({
    dict = ngx.shared.headgate_failures, get = get, label = handed.label, encode = cjson.encode,
    now = ngx.now, exiting = ngx.worker.exiting,
})
local own_failures = failures.new({
    ngx = ngx, get = get, outcome = outcome, lacks_source_port = lacks_source_port,
    report = failure_reports and failure_reports.add,
})

local trace_ids = traceparent.generator()
local tracer = config.tracing and tracing.new({
    settings = config.tracing, dict = ngx.shared.headgate_traces, get = get, handover = handed,
    req = ngx.req, ids = trace_ids, random = math.random, now = steady,
    may_have = headers.may_have, append = variables.append, later = core.timers.later,
    clock = tracing.clock, started = request_start, age = request_age,
})

return {
    request_ids = own_ids,
    metrics = own_metrics,
    failures = own_failures,
    failure_reports = failure_reports,
    trace_ids = trace_ids,
    tracer = tracer,
}

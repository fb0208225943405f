--- Creates the objects that observe requests: request IDs, metrics and, if enabled, the tracer.
-- This module runs once when nginx loads its configuration. It passes each telemetry module the functions and shared dicts that it needs.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local base = require "resty.core.base"

local balancing = require "headgate.init.parts.balancing"
local class_suffix = require("headgate.route.class").suffix
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local failure_report = require "headgate.telemetry.failure_report"
local failures = require "headgate.telemetry.failures"
local peers_by_address = require("headgate.upstream.runtime").peers_by_address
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
local dict = core.dict -- the shared dict that holds the configuration
local monotonic_now = core.now
local yield = core.yield
local state = core.state -- this worker's view of the configuration; stamp() identifies its version
local variables = core.variables
local get_variable = core.get
local handover = core.handover -- holds the routing result of the current request
local headers = core.headers
local peer_registry = balancing.peers
local hosts = routing.hosts -- hosts:peek(name, stamp) returns a host with its routes, or nil

local request_ids = request_id.new({ set = variables.set, nginx = ffi.C })

--- Return the wall-clock seconds since the current request began. This calls the C functions behind ngx.now and ngx.req.start_time
-- directly, because their Lua wrappers end in tail calls that hinder the JIT compiler. For the same reason, this function and the next
-- return a local variable.
local function request_age()
    local seconds = ffi.C.ngx_http_lua_ffi_now()
        - ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

--- Return the time at which the current request began.
local function request_start()
    local seconds = ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

-- Metrics are stored by "label", a string that identifies a route or an upstream. The next three functions tell the metrics module
-- whether a label is still in use, so that it can drop the metrics of deleted routes.

--- exists_on_listener(hostname, label) reports whether a route with this metrics label exists on a Gateway API listener.
local exists_on_listener = rule_hosts.label_finder({
    state = state, hosts = hosts, listeners = routing.listeners,
})

--- Report whether a route with this metrics label exists for the hostname in an Ingress class that has its own addresses.
local function exists_in_class(name, label)
    local stamp = state:stamp()
    for _, class in ipairs(routing.listeners:classes(stamp)) do
        local host = hosts:peek(name .. class_suffix(class.name), stamp)
        if host and metrics.has_label(host, label) then
            return true
        end
    end
    return false
end

--- Report whether the route or upstream that a metrics label refers to still exists.
local function is_label_in_use(label)
    local id = metrics.upstream_of(label)
    if id then
        return dict:get("upstream/" .. id) ~= nil
    end
    -- The route may belong to an ordinary Ingress, to an Ingress class with its own addresses, or to a Gateway.
    local hostname = metrics.host_of(label)
    local host = hosts:peek(hostname, state:stamp())
    if host ~= nil and metrics.has_label(host, label) then
        return true
    end
    return exists_in_class(hostname, label) or exists_on_listener(hostname, label)
end

local request_metrics = metrics.new({
    dict = ngx.shared.headgate_metrics, get = get_variable, now = ngx.now,
    numbers = variables, -- reads nginx variables as numbers
    fields = request_fields, -- reads values directly from nginx's request struct
    handover = handover, age = request_age, peers = peer_registry, exists = is_label_in_use,
    traffic = config.metrics and traffic.new({ dict = ngx.shared.headgate_traffic, now = ngx.now }),
    yield = yield,
})

--- Report whether nginx has recently run out of source ports for an endpoint (upstream/source_ports.lua).
local function lacks_source_port(address)
    -- Find the balancer's state for the current request's upstream, and in it the state of the endpoint (peer).
    local runtime = peer_registry.runtimes[handover.upstream() or ""]
    local peer = runtime and peers_by_address(runtime)[address]
    return peer and monotonic_now() < (peer.no_ports_until or 0)
end

-- failure_tracker determines why a request has failed. If metrics are on, failure_reports records these failures in a shared dict.
local failure_reports = config.metrics and failure_report.new({
    dict = ngx.shared.headgate_failures, get = get_variable, label = handover.label, encode = cjson.encode,
    now = ngx.now, exiting = ngx.worker.exiting,
})
local failure_tracker = failures.new({
    ngx = ngx, get = get_variable, outcome = outcome, lacks_source_port = lacks_source_port,
    report = failure_reports and failure_reports.add,
})

local trace_ids = traceparent.generator()
local tracer = config.tracing and tracing.new({
    settings = config.tracing, dict = ngx.shared.headgate_traces, get = get_variable, handover = handover,
    req = ngx.req, ids = trace_ids, random = math.random, now = monotonic_now,
    may_have = headers.may_have, -- a fast test that is false if a request header is certainly absent
    append = variables.append, later = core.timers.later,
    clock = tracing.clock, started = request_start, age = request_age,
})

return {
    request_ids = request_ids,
    metrics = request_metrics,
    failures = failure_tracker,
    failure_reports = failure_reports,
    trace_ids = trace_ids,
    tracer = tracer,
}

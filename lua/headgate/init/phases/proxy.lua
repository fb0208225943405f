--- The phases after routing: running a route's filters, picking an endpoint, retrying, and the accounting at the end of a request.
local ngx_balancer = require "ngx.balancer"

local layout = require "headgate.ffi.layout"
local balancer = require "headgate.upstream.balancer"
local balancing = require "headgate.init.parts.balancing"
local calls = require "headgate.upstream.calls"
local client_socket = require "headgate.ffi.client_socket"
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local filtering = require "headgate.init.parts.filtering"
local framing = require "headgate.upstream.framing"
local is_surely_complete = require("headgate.ffi.outcome").is_surely_complete
local peek = require "headgate.filter.cache.peek"
local reasons = require "headgate.telemetry.reason"
local response_buffering = require "headgate.ffi.response_buffering"
local response_end = require "headgate.http.response_end"
local telemetry = require "headgate.init.parts.telemetry"
local was_connection_reused = require("headgate.ffi.peer").used_keepalive

local get_request = require("resty.core.base").get_request
local ngx = ngx
local state = core.state
local get_variable = core.get
local handover = core.handover
local cleanups = core.cleanups
local response_status = core.status
local peer_registry = balancing.peers
local upstreams = balancing.upstreams
local policy_tries = balancing.tries
local response_cache = balancing.cache
local spare_try = balancing.spare_try
local metrics = telemetry.metrics
local failures = telemetry.failures
local observe_upstream = config.metrics and telemetry.upstream_reports.observe
local tracer = telemetry.tracer
local body_space = filtering.bodies
local filters = filtering.filters

local _M = {}

--- The rewrite_by_lua handler for a 502 or 504 that nginx has generated on a route with a backend policy. It either sends the error to the
-- client, or lets nginx try again.
_M.retry = policy_tries.retry

--- The balancer_by_lua handler of a self-test, which serves no client traffic. It is the first real request after a start.
function _M.balance_retry()
    local mismatch = layout.check_handlers(get_request())
    if mismatch then
        core.report:failed("nginx/handlers", mismatch)
        core.report:write() -- The trial of a new nginx may end before the next regular report.
    end
    spare_try.balance()
end

-- By default, a request on a Gateway API route is not retried after a read timeout. If the administrator has configured the retries, that
-- configuration alone decides.
local timeout_is_final
if not config.custom_retries then
    timeout_is_final = handover.is_gateway_route
end

_M.balance = balancer.new({
    ngx = ngx, api = ngx_balancer, get = get_variable, handover = handover, state = state,
    upstreams = upstreams, spare = spare_try, policy_tries = policy_tries, used_keepalive = was_connection_reused,
    -- A request on a route with a cache needs its upstream only after a cache miss. So `handover` does not have that upstream, and the
    -- balancer gets it from the cache by calling `claim`.
    claim = response_cache and response_cache.claim,
    timeout_is_final = timeout_is_final, logins = balancing.logins,
})
if tracer then
    _M.balance = tracer.timed(_M.balance)
end

--- @tparam boolean|nil has_filter_failure true if a filter has recorded a failure, which can happen with any status
function _M.log(has_filter_failure)
    local upstream_id = handover.upstream()
    local status = response_status()
    if upstream_id then
        peer_registry:finished(upstream_id, status, get_variable)
        if observe_upstream then
            observe_upstream(upstream_id, status)
        end
    end
    local reason
    -- Look for a failure reason only if the request may have failed. Even a 200 has failed if its response was cut short.
    local is_error_status = status >= 400 or status < 200
    if is_error_status or has_filter_failure or not is_surely_complete() then
        reason = failures.finish(status, has_filter_failure)
    end
    if config.metrics then
        metrics:count(status, reason)
    end
    if body_space then
        body_space:release()
    end
    if tracer then
        tracer.finish(status)
    end
    if cleanups.pending > 0 then
        cleanups.finish()
    end
    handover.forget()
end

--- The body_filter_by_lua handler of locations in which nothing else changes the body.
_M.end_response = response_end.new({ ngx = ngx, variables = core.variables })

-- The next handlers run the filters of a route, such as authentication or CORS. Their names call those filters "steps". Where a name
-- begins with "filter_", that word means nginx's header filter or body filter phase.

_M.run_steps = filters.run

_M.filter_steps = filters.header

--- The log_by_lua handler for the dry runs of `headgate explain`. It only ends the filters, and counts nothing.
_M.end_steps = filters.log

function _M.log_steps()
    if config.log_phase then
        local has_filter_failure = core.variables.is_non_empty("headgate_reason") -- filters record their failures in this variable
        _M.log(has_filter_failure)
    else
        cleanups.finish() -- the only part of _M.log that is needed anyway
    end
    filters.log()
end

function _M.filter_body()
    local must_abort = filters.body()
    return must_abort and ngx.ERROR or nil
end

--- Filters make HTTP calls of their own, for example to an authentication server. A call that needs HTTP/2 or verified TLS goes
-- through an internal nginx server. These are the server_rewrite_by_lua and log_by_lua handlers of that server.
_M.call, _M.end_call = calls.server({
    ngx = ngx, get = get_variable, state = state, upstreams = upstreams, peers = peer_registry,
    handover = handover, policy_tries = policy_tries,
    profiles = config.profiles, isolate_login = balancing.logins.isolate,
})

_M.error_page = filters.error

function _M.select_cache_entry()
    peek.select_entry(ngx)
end

--- The rewrite_by_lua handler for a 500 that nginx generated. It responds with 507 if the request body ran out of disk space. nginx.conf
-- calls it only if that space is limited, so body_space is not nil.
function _M.failed()
    if body_space:lacked_room() then
        return reasons.exit(ngx, 507, "no-body-space")
    end
    return reasons.exit(ngx, 500, failures.determine_reason(500))
end

-- Space is accounted by Kubernetes namespace, such as "shop" for the upstream ID "shop/web/80".
local function reserve_response(max_bytes, length)
    local namespace = (handover.upstream() or ""):match("^[^/]*")
    return body_space:reserve_response(namespace, max_bytes, length)
end

function _M.limit_buffering()
    local is_supported = response_buffering.limit_file(reserve_response, core.variables.get_integer)
    if not is_supported then
        core.report:failed("nginx/buffering", "the internal structures of this nginx build differ from those that headgate expects, "
            .. "so buffered responses can exceed proxy.bodySpace: upgrade headgate")
    end
end

local function forbids_transforming(cache_control)
    return cache_control and cache_control:lower():find("no-transform", 1, true)
end

--- The last header filter of locations that compress. gzip and Brotli run after it, and only then look at Accept-Encoding.
function _M.obey_no_transform()
    if forbids_transforming(get_variable("sent_http_cache_control")) or forbids_transforming(core.headers.find("cache-control")) then
        core.known_headers.hide_accept_encoding()
    end
end

--- The optional header_filter_by_lua handler that rejects backend responses whose end a client could not detect, such as HTTP/0.9.
_M.check_answer = framing.new({
    ngx = ngx, status = response_status, get = get_variable, handover = handover, end_keepalive = client_socket.end_keepalive,
})

return _M

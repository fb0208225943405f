--- The phases after routing: running a route's filters, picking an endpoint, retrying, and the
-- accounting at the end of a request.
local ngx_balancer = require "ngx.balancer"

local balancer = require "headgate.upstream.balancer"
local balancing = require "headgate.init.parts.balancing"
local calls = require "headgate.upstream.calls"
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local filtering = require "headgate.init.parts.filtering"
local framing = require "headgate.upstream.framing"
local is_surely_complete = require("headgate.ffi.outcome").is_surely_complete
local reasons = require "headgate.telemetry.reason"
local response_buffering = require "headgate.ffi.response_buffering"
local telemetry = require "headgate.init.parts.telemetry"
local was_kept = require("headgate.ffi.peer").was_kept

local ngx = ngx
local view = core.state
local get = core.get
local handed = core.handover
local cleanups = core.cleanups
local status_now = core.status
local own_peers = balancing.peers
local upstreams = balancing.upstreams
local own_tries = balancing.tries
local own_cache = balancing.cache
local spare = balancing.spare_try
local own_metrics = telemetry.metrics
local failures = telemetry.failures
local tracer = telemetry.tracer
local own_bodies = filtering.bodies
local own_filters = filtering.filters

local _M = {}

--- rewrite_by_lua after a failed try of a route with a backend policy.
_M.retry = own_tries.retry

--- balancer_by_lua of the pool of spare_try.lua.
_M.balance_retry = spare.balance

--- balancer_by_lua.
_M.balance = balancer.new({
    ngx = ngx, api = ngx_balancer, get = get, handover = handed, state = view,
    upstreams = upstreams, spare = spare, policy_tries = own_tries, was_kept = was_kept,
    claim = own_cache and own_cache.claim,
    timeout_is_final = not config.custom_retries and handed.is_gateway_route or nil,
})
if tracer then
    _M.balance = tracer.timed(_M.balance)
end

--- log_by_lua: the end of each request.
-- @tparam boolean|nil has_reason true if a filter has recorded a failure, whatever the status is
function _M.log(has_reason)
    local id = handed.upstream()
    local status = status_now()
    if id then
        own_peers:finished(id, status, get)
    end
    local reason
    if status >= 400 or status < 200 or has_reason or not is_surely_complete() then
        reason = failures.finish(status, has_reason)
    end
    if config.metrics then
        own_metrics:count(status, reason)
    end
    if own_bodies then
        own_bodies:leave()
    end
    if tracer then
        tracer.finish(status)
    end
    if cleanups.pending > 0 then
        cleanups.finish()
    end
    handed.forget()
end

--- rewrite_by_lua and header_filter_by_lua of routes with filters, and their log_by_lua in explain.
_M.run_steps = own_filters.run
_M.filter_steps = own_filters.header
_M.end_steps = own_filters.log

--- body_filter_by_lua of routes with a filter that needs it.
function _M.filter_body()
    return own_filters.body() and ngx.ERROR or nil
end

--- server_rewrite_by_lua and log_by_lua of the server that passes on the proxy's own requests.
_M.call, _M.end_call = calls.server({
    ngx = ngx, get = get, state = view, upstreams = upstreams, peers = own_peers,
    handover = handed, profiles = config.profiles, policy_tries = own_tries,
})

--- rewrite_by_lua of error pages: function(status).
_M.error_page = own_filters.error

--- rewrite_by_lua after a 500 of nginx, where a body may have outgrown its room.
function _M.failed()
    if own_bodies:lacked_room() then
        return reasons.exit(ngx, 507, "no-body-space")
    end
    return reasons.exit(ngx, 500, failures.settle(500))
end

local function reserve_response(most, length)
    local namespace = (handed.upstream() or ""):match("^[^/]*")
    return own_bodies:reserve_response(namespace, most, length)
end

--- header_filter_by_lua of routes whose responses may be buffered on disk.
function _M.limit_buffering()
    if not response_buffering.limit_file(reserve_response, core.variables.whole) then
        core.report:failed("nginx/buffering", "this build of nginx has other structures than "
            .. "headgate knows, so buffered responses can exceed proxy.bodySpace: upgrade headgate")
    end
end

--- log_by_lua of routes with filters.
function _M.log_steps()
    if config.log_phase then
        _M.log(core.variables.filled("headgate_reason"))
    else
        cleanups.finish()
    end
    own_filters.log()
end

--- header_filter_by_lua, where it is asked for.
_M.check_answer = framing.new({
    ngx = ngx, status = status_now, get = get, handover = handed,
})

return _M

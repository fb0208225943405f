--- The start of a worker process, and the background work that it does once a second.
local base = require "resty.core.base"

local balancing = require "headgate.init.parts.balancing"
local certificates = require "headgate.init.parts.certificates"
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local crashes = require "headgate.control.crashes"
local filtering = require "headgate.init.parts.filtering"
local heap = require "headgate.init.heap"
local layout = require "headgate.ffi.layout"
local load_number = require "headgate.init.load_number"
local log_output = require "headgate.init.log_output"
local logout = require "headgate.filter.authenticate.oidc.logout"
local overload = require "headgate.init.parts.overload"
local quic = require "headgate.listener.quic"
local random = require "headgate.ffi.random"
local resources = require "headgate.init.parts.resources"
local siblings = require "headgate.control.siblings"
local telemetry = require "headgate.init.parts.telemetry"

local ngx = ngx
local dict = core.dict
local meta = core.meta
local steady = core.now
local pause = core.yield
local own_report = core.report
local own_counters = core.counters
local view = core.state
local variables = core.variables
local own_peers = balancing.peers
local upstreams = balancing.upstreams
local spare = balancing.spare_try
local own_ids = telemetry.request_ids
local own_metrics = telemetry.metrics
local trace_ids = telemetry.trace_ids

local _M = {}

local shared_peers = ngx.shared.headgate_peers

local own_heap = heap.new({
    collect = collectgarbage, built = function() return view:decoded() end,
})

--- Is an upstream still pushed? If not, it is dropped from the cache: its runtime state is deleted,
-- and the same upstream must get a new one if it comes back.
local function pushed(id)
    if dict:get("upstream/" .. id) then
        return true
    end
    upstreams:forget(id)
    return false
end

--- The background work of each second.
local function tick()
    own_heap:tick()
    overload.tick()
    resources.tick(pause)
    if config.listeners ~= 0 then -- the temporary gateway of `headgate explain` must call nobody
        filtering.filters.tick()
        if ngx.worker.id() then -- nginx's cache manager and cache loader make no handshakes
            certificates.preloader.tick()
        end
    end
    load_number.claim(meta, config.load)
    own_peers:sweep(view:sweep() and pushed or nil, view.yield)
    local now = steady()
    local reaped = shared_peers:get("reaped")
    -- The key has no TTL, which would follow the wall clock. It does no harm if two workers reap at
    -- once.
    if (not reaped or now - reaped >= 1) and shared_peers:safe_set("reaped", now) then
        own_counters:reap(own_report.pid, siblings.new(io.open))
        core.stores:sweep()
        if ngx.shared.headgate_store_index:safe_add("logouts are inherited", true) then
            logout.inherit(ngx.shared.headgate_logins, core.stores)
        end
    end
end

--- Check nginx's private structures. What needs one that differs stays off, and status shows that.
local function check_structures()
    for name, why in pairs(layout.check(base.get_request(), ngx.config.nginx_version)) do
        own_report:failed("nginx/" .. name, why)
        ngx.log(ngx.ERR, why)
    end
    if not layout.fits.variable then
        variables.distrust()
    end
end

--- init_worker_by_lua: start what each worker does beside requests.
function _M.start()
    own_report.pid = ngx.worker.pid()
    own_report.generation = config.generation
    if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID
        own_report.on_leave = crashes.register(meta, ngx.worker.id(), config.load, steady())
    end
    own_metrics.pid = own_report.pid
    math.randomseed(ngx.now() * 1000 + ngx.worker.pid())
    own_ids.seed(random.bytes(16))
    trace_ids.seed(random.bytes(24))
    load_number.claim(meta, config.load)
    own_counters:set_load(config.load)
    if not own_counters:claim(own_report.pid, siblings.new(io.open)) then
        ngx.log(ngx.WARN, "there are too many workers: this one counts its requests for itself")
    end
    own_heap:start()
    core.timers.later(0, spare.tick)
    local ok, err = ngx.timer.every(1, function(premature)
        core.timers.recover()
        if not premature then
            tick()
        elseif config.http3 then
            quic.leave()
        end
        own_report:write()
        -- Failures go first, because the daemon asks for them only when it finds new counts.
        if telemetry.failure_reports then
            telemetry.failure_reports.flush()
        end
        own_metrics:tick(premature)
        core.stores:flush()
        spare.tick()
    end)
    if not ok then
        ngx.log(ngx.ERR, "the timer of the worker: ", err)
    end
    balancing.start()
    check_structures()
    overload.start()
    view:refresh()
    own_report:write()
    log_output.start({
        ngx = ngx, yield = pause, error_queue = config.error_queue,
        dropped = resources.dropped_lines, later = core.timers.later,
    })
end

return _M

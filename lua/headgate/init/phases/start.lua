--- The start of a worker process, and the background work that it does once a second.
local base = require "resty.core.base"

local balancing = require "headgate.init.parts.balancing"
local bodies = require "headgate.route.bodies"
local certificates = require "headgate.init.parts.certificates"
local config = require "headgate.init.config"
local core = require "headgate.init.parts.core"
local crashes = require "headgate.control.crashes"
local filtering = require "headgate.init.parts.filtering"
local heap = require "headgate.init.heap"
local layout = require "headgate.ffi.layout"
local load_number = require "headgate.init.load_number"
local log_output = require "headgate.init.log_output"
local malloc = require "headgate.ffi.malloc"
local orphaned_series = require "headgate.telemetry.orphaned_series"
local overload = require "headgate.init.parts.overload"
local quic = require "headgate.listener.quic"
local random = require "headgate.ffi.random"
local remove_orphaned_files = require "headgate.ffi.orphaned_files"
local resources = require "headgate.init.parts.resources"
local saved = require "headgate.init.parts.saved"
local siblings = require "headgate.control.siblings"
local telemetry = require "headgate.init.parts.telemetry"

local ngx = ngx
local config_dict = core.dict
local meta_dict = core.meta
local monotonic_now = core.now
local yield = core.yield
local worker_report = core.report
local counters = core.counters
local state = core.state
local variables = core.variables
local peer_registry = balancing.peers
local upstreams = balancing.upstreams
local spare_try_test = balancing.spare_try
local request_ids = telemetry.request_ids
local metrics = telemetry.metrics
local trace_ids = telemetry.trace_ids

local _M = {}

local peers_dict = ngx.shared.headgate_peers
local own_load_number = config.load

local gc_tuner = heap.new({
    collect = collectgarbage, built = function() return state:decoded() end, trim = malloc.trim,
})

local remove_orphaned_series = orphaned_series.new({
    metrics = ngx.shared.headgate_metrics, config = config_dict, now = ngx.now, yield = yield,
})

--- The cached upstream depends on the peer registry's runtime state, so it is evicted with that state. If the upstream is added again
-- later, it is built from scratch.
local function keep_or_evict_upstream(id)
    if config_dict:get("upstream/" .. id) then
        return true
    end
    upstreams:forget(id)
    return false
end

--- Clean up the counters of dead workers and the shared stores, unless another worker has done so within the last second.
-- It is harmless if two workers run this at the same time.
local function clean_shared_memory()
    -- The entry "reaped" holds the monotonic time of the last cleanup by any worker. An entry that expires after a second would be simpler,
    -- but expiry follows the wall clock, which can be set back.
    local now = monotonic_now()
    local last_cleanup = peers_dict:get("reaped")
    if last_cleanup and now - last_cleanup < 1 then
        return
    end
    local recorded = peers_dict:safe_set("reaped", now)
    if not recorded then -- the dict is full, so the other workers would not learn of this cleanup
        return
    end
    local is_worker_alive = siblings.new(io.open)
    counters:reap(worker_report.pid, is_worker_alive)
    core.stores:sweep()
    if saved.catch_up then
        saved.catch_up()
    end
end

-- A worker that dies is normally replaced, so the first call finds its files. One from before a reload is not, but its counts are cleared.
local losses_at_last_cleanup
local function clean_body_folder()
    local losses = counters:losses()
    if config.body_folder and losses ~= losses_at_last_cleanup then
        losses_at_last_cleanup = losses
        remove_orphaned_files(config.body_folder, yield)
    end
end

local function tick()
    gc_tuner:tick()
    overload.tick()
    resources.tick(yield)
    if config.listeners ~= 0 then -- the temporary nginx of `headgate explain` has no listeners, and must make no outgoing calls
        filtering.filters.tick()
        if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID, and make no TLS handshakes
            certificates.preloader.tick()
        end
    end
    load_number.make_current(meta_dict, own_load_number)
    local saw_deletion = state:sweep()
    local check_upstream = saw_deletion and keep_or_evict_upstream or nil
    peer_registry:sweep(check_upstream, state.yield)
    clean_shared_memory()
    clean_body_folder()
end

--- nginx calls this once a second, and one last time when the worker begins to exit.
local function on_timer(is_exiting)
    core.timers.recover()
    if not is_exiting then
        tick()
    elseif config.http3 then
        quic.leave()
    end
    worker_report:write()
    -- Flush the reports of failed requests before the metrics. The daemon fetches the reports when it sees the failure counts rise, so the
    -- reports must be there by then.
    if telemetry.failure_reports then
        telemetry.failure_reports.flush()
        telemetry.upstream_reports.flush()
    end
    local has_swept = metrics:tick(is_exiting)
    core.stores:flush()
    spare_try_test.tick()
    if has_swept then
        remove_orphaned_series()
        if saved.remove_expired then
            saved.remove_expired()
        end
    end
end

--- Verify that nginx's private C structs have the layout that our FFI code expects. A feature that depends on a mismatched
-- struct stays disabled, and `headgate status` reports it.
local function check_structures()
    for name, message in pairs(layout.check(base.get_request(), ngx.config.nginx_version)) do
        worker_report:failed("nginx/" .. name, message)
        ngx.log(ngx.ERR, message)
    end
    if not layout.fits.variable then
        variables.disable_ffi()
    end
end

function _M.start()
    worker_report.pid = ngx.worker.pid()
    worker_report.generation = config.generation
    if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID
        worker_report.on_leave = crashes.register(meta_dict, ngx.worker.id(), own_load_number, monotonic_now())
    end
    metrics.pid = worker_report.pid
    -- Seed the generators, so that each worker produces different values.
    math.randomseed(ngx.now() * 1000 + ngx.worker.pid())
    request_ids.seed(random.bytes(16))
    trace_ids.seed(random.bytes(24))
    -- Publish the load number in two places: in the shared dict, and in the shared counters, where it can be read without a lock.
    load_number.make_current(meta_dict, own_load_number)
    counters:set_load(own_load_number)
    -- Each worker needs a slot in the shared counters. The slots of dead workers can be reused.
    local is_worker_alive = siblings.new(io.open)
    local has_slot = counters:claim(worker_report.pid, is_worker_alive)
    if not has_slot then
        ngx.log(ngx.WARN, "there are too many workers: this one counts its requests for itself")
    end
    gc_tuner:start()
    core.timers.later(0, spare_try_test.tick) -- do not wait a second for its first run
    if saved.remove_unused_cache and ngx.worker.id() == 0 then
        core.timers.later(0, saved.remove_unused_cache)
    end
    local ok, err = ngx.timer.every(1, on_timer)
    if not ok then
        ngx.log(ngx.ERR, "the timer of the worker: ", err)
    end
    balancing.start()
    check_structures()
    overload.start()
    state:refresh()
    worker_report:write()
    log_output.start({
        ngx = ngx, yield = yield, error_queue = config.error_queue,
        count_dropped = resources.count_dropped_lines, later = core.timers.later,
        access_log_file = config.access_log_file, free_space = bodies.free,
    })
end

return _M

--- The start of a worker process, and the background work that it does once a second.
-- The modules in headgate.init.parts create the proxy's long-lived objects. This file starts them, and calls their tick functions.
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
local orphaned_series = require "headgate.telemetry.orphaned_series"
local overload = require "headgate.init.parts.overload"
local quic = require "headgate.listener.quic"
local random = require "headgate.ffi.random"
local resources = require "headgate.init.parts.resources"
local saved = require "headgate.init.parts.saved"
local siblings = require "headgate.control.siblings"
local telemetry = require "headgate.init.parts.telemetry"

local ngx = ngx
local config_dict = core.dict -- shared memory with the configuration that the daemon has pushed
local meta_dict = core.meta -- shared memory for bookkeeping
local monotonic_now = core.now
local yield = core.yield -- lets requests run during a long job
local worker_report = core.report -- the status that this worker publishes for the daemon
local counters = core.counters -- the counters that all workers share
local state = core.state -- this worker's view of the configuration that the daemon has pushed
local variables = core.variables -- fast access to nginx variables through the FFI
local peer_registry = balancing.peers -- the runtime state of the backend endpoints
local upstreams = balancing.upstreams
local spare_try_test = balancing.spare_try -- tests whether this nginx build retries by itself after a dropped keepalive connection
local request_ids = telemetry.request_ids
local metrics = telemetry.metrics
local trace_ids = telemetry.trace_ids

local _M = {}

local peers_dict = ngx.shared.headgate_peers -- shared memory; this file uses it only for the time of the last cleanup
-- The load number counts how often nginx has loaded nginx.conf. For example, it is 1 after the start and 2 after the first reload. Each
-- worker publishes its number in shared memory. An old worker that sees a higher number there knows that it has been replaced.
local own_load_number = config.load

-- Tunes the garbage collector. `built` returns how many configuration objects this worker has decoded so far.
local gc_tuner = heap.new({
    collect = collectgarbage, built = function() return state:decoded() end,
})

local remove_orphaned_series = orphaned_series.new({
    metrics = ngx.shared.headgate_metrics, config = config_dict, now = ngx.now, yield = yield,
})

--- Report whether an upstream is still configured. The peer registry asks this, and deletes the runtime state of a removed upstream.
-- The cached upstream depends on that state, so it is evicted too. If the upstream is added again later, it is built from scratch.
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
    local is_worker_alive = siblings.new(io.open) -- a function that takes a PID
    counters:reap(worker_report.pid, is_worker_alive) -- clears the counts of dead workers
    core.stores:sweep() -- cleans up the filters' key-value stores
    -- An upgrade from release 0.3 leaves that release's OpenID Connect logouts in the dict headgate_logins. Copy them to their own store,
    -- once: safe_add succeeds only for the first caller.
    local is_first_time = ngx.shared.headgate_store_index:safe_add("logouts are inherited", true)
    if is_first_time then
        logout.import_old_logouts(ngx.shared.headgate_logins, core.stores)
    end
    if saved.catch_up then
        saved.catch_up()
    end
end

--- Do the background work that is due once a second.
local function tick()
    gc_tuner:tick()
    overload.tick() -- the protection against running out of connections
    resources.tick(yield) -- reports the use of connections, file descriptors, shared memory and disk space
    if config.listeners ~= 0 then -- the temporary nginx of `headgate explain` has no listeners, and must make no outgoing calls
        filtering.filters.tick() -- the filters' background work, which may make such calls
        if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID, and make no TLS handshakes
            certificates.preloader.tick() -- parses certificates before any client asks for them
        end
    end
    load_number.make_current(meta_dict, own_load_number) -- publishes our number, unless a higher one is published
    -- Drop the objects that the daemon has deleted from this worker's caches.
    local saw_deletion = state:sweep()
    -- Let the peer registry do its periodic work, such as putting ejected endpoints back into service. If an object was deleted, the
    -- registry also calls check_upstream for each upstream, to find the deleted ones.
    local check_upstream = saw_deletion and keep_or_evict_upstream or nil
    peer_registry:sweep(check_upstream, state.yield)
    clean_shared_memory()
end

--- The callback of the worker's timer. nginx calls it once a second, and one last time when the worker begins to exit.
local function on_timer(is_exiting)
    core.timers.recover() -- restarts background jobs that are overdue
    if not is_exiting then
        tick()
    elseif config.http3 then
        quic.leave() -- stops reading from the UDP listeners, so that the new workers get the packets
    end
    worker_report:write()
    -- Flush the reports of failed requests before the metrics. The daemon fetches the reports when it sees the failure counts rise, so the
    -- reports must be there by then.
    if telemetry.failure_reports then
        telemetry.failure_reports.flush()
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
    if not layout.fits.variable then -- the structs of nginx variables do not match
        variables.disable_ffi() -- read nginx variables through the normal Lua API instead
    end
end

--- The init_worker_by_lua handler. It initializes the worker and starts its timers.
function _M.start()
    -- Identify this worker in its status report.
    worker_report.pid = ngx.worker.pid()
    worker_report.generation = config.generation -- a hash of the nginx.conf with which this worker was started
    if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID
        -- register() puts a marker into shared memory, and returns the function that removes it. That function runs when the worker exits
        -- normally. So a marker that is left behind reveals a crash.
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
    local ok, err = ngx.timer.every(1, on_timer)
    if not ok then
        ngx.log(ngx.ERR, "the timer of the worker: ", err)
    end
    balancing.start()
    check_structures()
    overload.start()
    state:refresh() -- reads the current revision of the configuration
    worker_report:write()
    -- Send the logs through in-memory queues, so that a stalled log reader cannot block the worker.
    log_output.start({
        ngx = ngx, yield = yield, error_queue = config.error_queue,
        count_dropped = resources.count_dropped_lines, later = core.timers.later,
    })
end

return _M

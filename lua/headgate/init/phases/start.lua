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
local overload = require "headgate.init.parts.overload"
local quic = require "headgate.listener.quic"
local random = require "headgate.ffi.random"
local resources = require "headgate.init.parts.resources"
local siblings = require "headgate.control.siblings"
local telemetry = require "headgate.init.parts.telemetry"

local ngx = ngx
local dict = core.dict -- the shared dict that holds the configuration
local meta = core.meta -- the shared dict for bookkeeping
local monotonic_now = core.now
local yield = core.yield -- lets requests run during a long job
local worker_report = core.report -- the status that this worker publishes for the daemon
local counters = core.counters -- the counters that all workers share
local state = core.state -- this worker's view of the configuration that the daemon has pushed
local variables = core.variables -- fast access to nginx variables through the FFI
local peer_registry = balancing.peers -- the runtime state of the backend endpoints
local upstreams = balancing.upstreams
local retry_detector = balancing.spare_try
local request_ids = telemetry.request_ids
local metrics = telemetry.metrics
local trace_ids = telemetry.trace_ids

local _M = {}

local peers_dict = ngx.shared.headgate_peers

-- Tunes the garbage collector. `built` returns how many configuration objects this worker has decoded so far.
local gc_tuner = heap.new({
    collect = collectgarbage, built = function() return state:decoded() end,
})

--- Report whether an upstream is still configured. If it is not, evict it from the cache: the caller deletes its runtime state,
-- so the upstream must be rebuilt if it is added again.
local function upstream_exists(id)
    if dict:get("upstream/" .. id) then
        return true
    end
    upstreams:forget(id)
    return false
end

--- Clean up the counters of dead workers and the shared stores, unless another worker has done so within the last second.
-- It is harmless if two workers run this at the same time.
local function clean_shared_memory()
    -- The key holds a monotonic time instead of a TTL, because TTLs follow the wall clock.
    local now = monotonic_now()
    local last_cleanup = peers_dict:get("reaped")
    if last_cleanup and now - last_cleanup < 1 then
        return
    end
    local recorded = peers_dict:safe_set("reaped", now)
    if not recorded then
        return
    end
    counters:reap(worker_report.pid, siblings.new(io.open)) -- the second argument tells which workers are alive
    core.stores:sweep()
    -- After an upgrade, import the OpenID Connect logouts that release 0.3 has recorded.
    local is_first_time = ngx.shared.headgate_store_index:safe_add("logouts are inherited", true)
    if is_first_time then
        logout.import_old_logouts(ngx.shared.headgate_logins, core.stores)
    end
end

--- Do the background work that is due once a second.
local function tick()
    gc_tuner:tick()
    overload.tick() -- the protection against running out of connections
    resources.tick(yield) -- reports the use of connections, file descriptors, shared memory and disk space
    if config.listeners ~= 0 then -- the temporary nginx of `headgate explain` has no listeners, and must make no outgoing calls
        filtering.filters.tick()
        if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID, and make no TLS handshakes
            certificates.preloader.tick() -- parses certificates before any client asks for them
        end
    end
    -- config.load grows with each reload. Publish it, so that older workers can tell that they have been replaced.
    load_number.make_current(meta, config.load)
    -- Drop deleted objects from this worker's caches. If nothing was deleted, nil spares the registry its search for deleted upstreams.
    local saw_deletion = state:sweep()
    peer_registry:sweep(saw_deletion and upstream_exists or nil, state.yield)
    clean_shared_memory()
end

--- Verify that nginx's private C structs have the layout that our FFI code expects. A feature that depends on a mismatched
-- struct stays disabled, and `headgate status` reports it.
local function check_structures()
    for name, message in pairs(layout.check(base.get_request(), ngx.config.nginx_version)) do
        worker_report:failed("nginx/" .. name, message)
        ngx.log(ngx.ERR, message)
    end
    if not layout.fits.variable then
        variables.disable_ffi() -- read nginx variables through the normal Lua API instead
    end
end

--- The init_worker_by_lua handler. It initializes the worker and starts its timers.
function _M.start()
    -- Identify this worker in its status report. Register it, so that a crash can be told from an orderly exit.
    worker_report.pid = ngx.worker.pid()
    worker_report.generation = config.generation
    if ngx.worker.id() then -- nginx's cache manager and cache loader have no ID
        worker_report.on_leave = crashes.register(meta, ngx.worker.id(), config.load, monotonic_now())
    end
    metrics.pid = worker_report.pid
    -- Seed the generators, so that each worker produces different values.
    math.randomseed(ngx.now() * 1000 + ngx.worker.pid())
    request_ids.seed(random.bytes(16))
    trace_ids.seed(random.bytes(24))
    -- Publish the number of this reload, and take a slot in the counters that all workers share.
    -- siblings.new returns a function that tells which workers are alive, so that the slots of dead workers are freed.
    load_number.make_current(meta, config.load)
    counters:set_load(config.load)
    local has_slot = counters:claim(worker_report.pid, siblings.new(io.open))
    if not has_slot then
        ngx.log(ngx.WARN, "there are too many workers: this one counts its requests for itself")
    end
    gc_tuner:start()
    -- Detect whether this nginx build retries by itself after a dropped keepalive connection.
    core.timers.later(0, retry_detector.tick)
    -- nginx calls the timer one last time, with premature = true, when the worker begins to exit.
    local ok, err = ngx.timer.every(1, function(premature)
        core.timers.recover() -- restarts background jobs that are overdue
        if not premature then
            tick()
        elseif config.http3 then
            quic.leave() -- leaves the UDP listeners to the new workers
        end
        worker_report:write()
        -- Flush failure reports before the metrics, because the daemon fetches the reports only after it sees new counts.
        if telemetry.failure_reports then
            telemetry.failure_reports.flush()
        end
        metrics:tick(premature)
        core.stores:flush()
        retry_detector.tick()
    end)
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
        dropped = resources.count_dropped_lines, later = core.timers.later,
    })
end

return _M

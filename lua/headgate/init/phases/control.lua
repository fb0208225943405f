--- The handler of the control socket, on which the daemon pushes state and reads status.
-- headgate.control.api implements the requests. This file only connects it to nginx and to the modules that this worker has set up.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local process = require "ngx.process"

local balancing = require "headgate.init.parts.balancing"
local config = require "headgate.init.config"
local control = require "headgate.control.api"
local core = require "headgate.init.parts.core"
local resources = require "headgate.init.parts.resources"
local saved = require "headgate.init.parts.saved"
local siblings = require "headgate.control.siblings"

local ngx = ngx
local dict = core.dict -- the shared dict that holds the configuration
local meta = core.meta -- the shared dict for bookkeeping
local monotonic_now = core.now
local yield = core.yield -- lets other requests run
local state = core.state -- this worker's view of the configuration
local get_variable = core.get -- reads an nginx variable
local is_worker_retired = core.retired -- reports whether this worker is exiting, or has been replaced by a reload
local group = core.group -- replicates state to the other edge hosts, or nil
local peer_registry = balancing.peers -- the runtime state of all endpoints
local upstreams = balancing.upstreams

local _M = {}

-- Declare nginx's global connection counters. They exist only with the stub_status module.
pcall(ffi.cdef, "extern volatile uintptr_t *ngx_stat_accepted, *ngx_stat_handled;")

local function count_connections()
    local handled = tonumber(ffi.C.ngx_stat_handled[0]) -- read first, so that accepted - handled is never negative
    local accepted = tonumber(ffi.C.ngx_stat_accepted[0])
    return { accepted = accepted, dropped = accepted - handled }
end

--- Return how many connections nginx has accepted since it started, and how many it dropped because a worker was at its limit.
-- @treturn table accepted and dropped; empty if nginx was built without the stub_status module
local function connections()
    local ok, counts = pcall(count_connections)
    return ok and counts or {}
end

-- Format nginx's version number. For example, 1024000 becomes "1.24.0".
local function nginx_version()
    local n = ngx.config.nginx_version
    return string.format("%d.%d.%d", n / 1000000, n / 1000 % 1000, n % 1000)
end

--- The content_by_lua handler of the control socket.
_M.control = control.new({
    ngx = ngx, dict = dict, meta = meta, config = config, encode = cjson.encode,
    decode = cjson.decode, now = monotonic_now, state = state, upstreams = upstreams, peers = peer_registry,
    on_replace = balancing.on_replace, -- runs before an update replaces an object, so that slow start notices new endpoints
    cluster_activity = balancing.cluster_activity, -- how much each Kubernetes cluster is used
    master_pid = process.get_master_pid, nginx_version = nginx_version(),
    retired = is_worker_retired, yield = yield, group = group, saved_bindings = saved.bindings,
    changed_authorities = balancing.host_cas.changes,
    stores = core.stores, -- the key-value stores of the request filters
    -- Three queues of telemetry records, which the daemon drains.
    traffic = ngx.shared.headgate_traffic, traces = ngx.shared.headgate_traces,
    failures = ngx.shared.headgate_failures,
    new_liveness_check = function() return siblings.new(io.open) end, -- tells which other workers are still alive
    resources = resources.report, -- reports the usage of resources, such as shared memory
    -- The sources of the Prometheus metrics, including the shared dicts whose memory usage is reported.
    exposition = {
        dict = ngx.shared.headgate_metrics, get = get_variable, connections = connections,
        dicts = {
            { name = "state", dict = dict }, { name = "meta", dict = meta },
            { name = "peers", dict = ngx.shared.headgate_peers },
            { name = "metrics", dict = ngx.shared.headgate_metrics },
            { name = "clients", dict = ngx.shared.headgate_clients },
            { name = "logins", dict = ngx.shared.headgate_logins },
            { name = "verdicts", dict = ngx.shared.headgate_verdicts },
        },
    },
})

return _M

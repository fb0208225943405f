--- Creates the objects that send a request to a backend: upstreams and the runtime state of their
-- endpoints, sticky sessions, retries and the response cache.
--
-- This file only wires modules together. Each constructor takes a table of dependencies, in which these keys recur:
--   get    reads an nginx variable of the current request
--   now    the monotonic clock
--   dict   the shared dict in which the module keeps its state
--   later  runs a function from a timer
--   peers  the registry of backend endpoints
local cjson = require "cjson.safe"
local ffi = require "ffi"
local ngx_balancer = require "ngx.balancer"
local semaphore = require "ngx.semaphore"
local ssl = require "ngx.ssl"
local base = require "resty.core.base"
require "resty.core.hash" -- for crc32()

local backend_context = require "headgate.upstream.policy.tls"
local balancer = require "headgate.upstream.balancer"
local bodies = require "headgate.route.bodies"
local cached = require "headgate.upstream.cached"
local cluster_activity = require "headgate.upstream.clusters.activity"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local filter_counters = require "headgate.telemetry.filter_counters"
local hang_detector = require "headgate.upstream.hang_detector"
local idle_connections = require "headgate.upstream.idle_connections"
local open_requests = require "headgate.upstream.open_requests"
local peers = require "headgate.upstream.peers"
local probe = require "headgate.upstream.probe"
local proxied_requests = require "headgate.ffi.proxied_requests"
local route_sessions = require "headgate.upstream.affinity.sessions"
local slow_start = require "headgate.upstream.slow_start"
local source_ports = require "headgate.upstream.source_ports"
local span = require "headgate.ffi.span"
local spare_try = require "headgate.upstream.spare_try"
local tally = require "headgate.shared.tally"
local tries = require "headgate.upstream.policy.tries"

local ngx = ngx
local monotonic_now = core.now
local counters = core.counters -- counters in shared memory
local state = core.state -- the configuration that the daemon has pushed
local variables = core.variables
local get_variable = core.get
local handover = core.handover -- carries the routing result to later phases; place() returns a key for the current request
local group = core.group -- replicates state to the other edge hosts, or nil

--- Count a connection to the upstream `id` that found no free source port, for the metrics and for `headgate status`.
local function report_port_error(id)
    local increment = filter_counters.new(ngx.shared.headgate_metrics, "source_port_errors_total", id)
    increment()
    tally(core.meta, "source port errors") -- adds 1; core.meta is a shared dict that never evicts entries
    core.meta:safe_set("source port error at", ngx.time())
    core.meta:safe_set("source port error upstream", id)
end

-- The registry holds the runtime state of all endpoints ("peers"). The hang detector ejects endpoints that accept connections
-- but no longer respond. The two need each other, so the detector is declared first.
local detector
local peer_registry = peers.new({
    dict = ngx.shared.headgate_peers, counters = counters, now = monotonic_now, random = math.random,
    semaphore = semaphore, log = function(...) ngx.log(ngx.NOTICE, ...) end,
    workers = ngx.worker.count, get = get_variable, client_closed = connection.closed,
    defer = core.cleanups.defer,
    lacks_ports = source_ports.new({ now = monotonic_now, report = report_port_error }),
    -- A client has left before the endpoint responded, so the endpoint may hang. `runtime` is the state of its upstream.
    on_abandoned = function(runtime, peer, read_variable) detector:suspect(runtime, peer, read_variable) end,
})
detector = hang_detector.new({
    peers = peer_registry, ngx = ngx, semaphore = semaphore, later = core.timers.later,
    send = function(address, target) return probe.send(ngx.socket.tcp, address, target) end,
})
-- Scans the requests in flight once a second.
local requests = open_requests.new({
    handover = handover, peers = peer_registry, hang_detector = detector,
    limited = config.limited, -- whether nginx.conf has locations for upstreams with concurrency limits
    sleep = function(seconds) ngx.sleep(seconds) end,
})
-- Closes idle keepalive connections that several workers hold to the same endpoint.
local close_surplus_connections = idle_connections.new({
    dict = ngx.shared.headgate_peers, worker = ngx.worker, connections = proxied_requests,
    sleep = function(seconds) ngx.sleep(seconds) end,
})
-- Records how much each Kubernetes cluster is used.
local activity = cluster_activity.new({
    dict = ngx.shared.headgate_peers, now = monotonic_now, worker = ngx.worker,
    idle_sockets = proxied_requests.list_idle_addresses,
    count = function(cluster, amount)
        local add = filter_counters.new(ngx.shared.headgate_metrics, "cluster_requests_total", cluster)
        add(amount)
    end,
})

--- Start the timer for long requests and idle connections. Call it when a worker starts.
local function start()
    local ok, err = ngx.timer.every(1, function(exiting)
        activity:tick()
        if exiting then
            return requests.drain() -- the timer will not fire again, so keep scanning until the last stream ends
        end
        requests.tick()
        detector:tick()
        close_surplus_connections()
    end)
    if not ok then
        ngx.log(ngx.ERR, "cannot start the timer that detects hung endpoints: ", err)
    end
end

--- Like ngx.crc32_long, but also accepts a span (a pointer and a length, see span.lua).
local function crc32(text)
    local sum = ffi.C.ngx_http_lua_ffi_crc32_long(span.data_of(text), #text) -- the local avoids a tail call, which is not compiled
    return sum
end

-- state:kind(kind, build) returns a per-worker cache of the daemon's objects of that kind, each converted by build.
local upstreams = state:kind("upstream", balancer.builder({
    crc32 = crc32, get = get_variable, random = math.random, now = monotonic_now, peers = peer_registry, ngx = ngx,
    dict = ngx.shared.headgate_clients, group = group, activity = activity,
}))

-- Session persistence for Gateway API routes.
local sessions = route_sessions.new({ ngx = ngx, get = get_variable, state = state, upstreams = upstreams })
local backend_tls = state:kind("setting", backend_context.builder(ssl, config.ca_paths))
-- Applies a route's timeouts, retries and TLS settings to each attempt ("try") to reach a backend.
local retries = tries.new({
    ngx = ngx, get = get_variable, get_request = base.get_request, place = handover.place, state = state,
    tls = backend_tls, sessions = sessions, now = monotonic_now, random = math.random,
    closed = connection.closed,
})

local response_cache = config.cache_folder and cached.new({
    ngx = ngx, get = get_variable, set = variables.set, handover = handover, peers = peer_registry,
    tries = retries, space = config.cache_space, later = core.timers.later,
    free = function() return bodies.free(config.cache_folder) end, -- the free disk space in bytes
})

-- Detects whether this nginx build grants an extra try when a backend drops a keepalive connection.
local spare_retry = spare_try.new({
    path = config.retry_socket, api = ngx_balancer, tcp = ngx.socket.tcp, now = monotonic_now,
    exiting = ngx.worker.exiting, log = function(...) ngx.log(ngx.NOTICE, ...) end,
})

return {
    start = start,
    cluster_activity = activity,
    hang_detector = detector,
    -- Runs before a configuration update replaces an object, so that slow start can notice new endpoints.
    on_replace = slow_start.push_observer({
        state = core.dict, dict = ngx.shared.headgate_peers, decode = cjson.decode, now = monotonic_now,
    }),
    peers = peer_registry,
    upstreams = upstreams,
    sessions = sessions,
    backend_tls = backend_tls,
    tries = retries,
    cache = response_cache,
    spare_try = spare_retry,
}

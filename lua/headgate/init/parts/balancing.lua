--- Creates the objects that send a request to a backend: upstreams and the runtime state of their
-- endpoints, sticky sessions, retries and the response cache.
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
local steady = core.now
local own_counters = core.counters
local view = core.state
local variables = core.variables
local get = core.get
local handed = core.handover
local group = core.group

--- Count a connection that found no source port, for the metrics and for `headgate status`.
local function report_port_error(id)
    filter_counters.new(ngx.shared.headgate_metrics, "source_port_errors_total", id)()
    tally(core.meta, "source port errors")
    core.meta:safe_set("source port error at", ngx.time())
    core.meta:safe_set("source port error upstream", id)
end

local detector
local own_peers = peers.new({
    dict = ngx.shared.headgate_peers, counters = own_counters, now = steady, random = math.random,
    semaphore = semaphore, log = function(...) ngx.log(ngx.NOTICE, ...) end,
    workers = ngx.worker.count, get = get, client_closed = connection.closed,
    defer = core.cleanups.defer,
    lacks_ports = source_ports.new({ now = steady, report = report_port_error }),
    on_abandoned = function(runtime, peer, read) detector:suspect(runtime, peer, read) end,
})
detector = hang_detector.new({
    peers = own_peers, ngx = ngx, semaphore = semaphore, later = core.timers.later,
    send = function(address, target) return probe.send(ngx.socket.tcp, address, target) end,
})
local requests = open_requests.new({
    handover = handed, peers = own_peers, hang_detector = detector, limited = config.limited,
    sleep = function(seconds) ngx.sleep(seconds) end,
})
local close_surplus_connections = idle_connections.new({
    dict = ngx.shared.headgate_peers, worker = ngx.worker, connections = proxied_requests,
    sleep = function(seconds) ngx.sleep(seconds) end,
})
local activity = cluster_activity.new({
    dict = ngx.shared.headgate_peers, now = steady, worker = ngx.worker,
    idle_sockets = proxied_requests.list_pooled,
    count = function(cluster, amount)
        filter_counters.new(ngx.shared.headgate_metrics, "cluster_requests_total", cluster)(amount)
    end,
})

--- Start the timer for long requests and idle connections. Call it when a worker starts.
local function start()
    local ok, err = ngx.timer.every(1, function(exiting)
        activity:tick()
        if exiting then
            return requests.drain()
        end
        requests.tick()
        detector:tick()
        close_surplus_connections()
    end)
    if not ok then
        ngx.log(ngx.ERR, "cannot start the timer that detects hung endpoints: ", err)
    end
end

--- ngx.crc32_long for a text (span.lua).
local function crc32(text)
    local sum = ffi.C.ngx_http_lua_ffi_crc32_long(span.data(text), #text)
    return sum
end

local upstreams = view:kind("upstream", balancer.builder({
    crc32 = crc32, get = get, random = math.random, now = steady, peers = own_peers, ngx = ngx,
    dict = ngx.shared.headgate_clients, group = group, activity = activity,
}))

local sessions = route_sessions.new({ ngx = ngx, get = get, state = view, upstreams = upstreams })
local backend_tls = view:kind("setting", backend_context.builder(ssl, config.ca_paths))
local own_tries = tries.new({
    ngx = ngx, get = get, get_request = base.get_request, place = handed.place, state = view,
    tls = backend_tls, sessions = sessions, now = steady, random = math.random,
    closed = connection.closed,
})

local own_cache = config.cache_folder and cached.new({
    ngx = ngx, get = get, set = variables.set, handover = handed, peers = own_peers,
    tries = own_tries, space = config.cache_space, later = core.timers.later,
    free = function() return bodies.free(config.cache_folder) end,
})

local spare = spare_try.new({
    path = config.retry_socket, api = ngx_balancer, tcp = ngx.socket.tcp, now = steady,
    exiting = ngx.worker.exiting, log = function(...) ngx.log(ngx.NOTICE, ...) end,
})

return {
    start = start,
    cluster_activity = activity,
    hang_detector = detector,
    on_replace = slow_start.push_observer({
        state = core.dict, dict = ngx.shared.headgate_peers, decode = cjson.decode, now = steady,
    }),
    peers = own_peers,
    upstreams = upstreams,
    sessions = sessions,
    backend_tls = backend_tls,
    tries = own_tries,
    cache = own_cache,
    spare_try = spare,
}

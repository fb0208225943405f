--- Creates the objects that send a request to a backend: upstreams, sticky sessions, retries and the response cache.
-- As in nginx, an upstream is a group of peers, and a peer is one backend address, usually a pod of a Service.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local ngx_balancer = require "ngx.balancer"
local semaphore = require "ngx.semaphore"
local ssl = require "ngx.ssl"
local base = require "resty.core.base"
require "resty.core.hash" -- for crc32()

local saved = require "headgate.init.parts.saved"
local system_authorities = require "headgate.upstream.policy.system_authorities"
local tls_settings = require "headgate.upstream.policy.tls"
local backlog = require "headgate.upstream.backlog"
local builder = require "headgate.upstream.builder"
local bodies = require "headgate.route.bodies"
local cache = require "headgate.upstream.cached"
local cluster_activity = require "headgate.upstream.clusters.activity"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local cut_uploads = require "headgate.upstream.cut_uploads"
local download = require "headgate.ffi.download"
local downloads = require "headgate.upstream.downloads"
local filter_counters = require "headgate.telemetry.filter_counters"
local hang_detector = require "headgate.upstream.hang_detector"
local hmac = require "headgate.ffi.hmac"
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
local stranded = require "headgate.upstream.stranded"
local tally = require "headgate.shared.tally"
local tries = require "headgate.upstream.policy.tries"
local turns = require "headgate.upstream.turns"
local used_keepalive = require("headgate.ffi.peer").used_keepalive
local windows_login = require "headgate.upstream.windows_login"

local ngx = ngx
local monotonic_now = core.now
local counters = core.counters
local state = core.state
local variables = core.variables
local get_variable = core.get
local handover = core.handover
local current_request_key = handover.place
local start_timer = core.timers.later
local group_sender = core.group

local function log_notice(...)
    ngx.log(ngx.NOTICE, ...)
end

local function report_port_error(id)
    local increment = filter_counters.new(ngx.shared.headgate_metrics, "source_port_errors_total", id)
    increment()
    tally(core.meta, "source port errors")
    core.meta:safe_set("source port error at", ngx.time())
    core.meta:safe_set("source port error upstream", id)
end

-- Only the log phase reports the end of a request. Without it, every peer's backlog would only grow.
local peer_backlog = config.log_phase and assert(backlog.open({
    lossless_dict = core.meta, request_key = current_request_key,
    keyed_hash = hmac.with_shared_key(core.meta, "backlog key", ngx.hmac_sha1),
})) or nil

local client_turns = assert(turns.open({
    dict = ngx.shared.headgate_peers, lossless_dict = core.meta, counters = counters, get = get_variable,
    keyed_hash = hmac.with_shared_key(core.meta, "turns key", ngx.hmac_sha1),
}))

-- These two and peer_registry need each other, so they are declared here and created after the registry.
local hung_peer_detector, upstreams
local upload_judge = cut_uploads.new({
    get = get_variable, body_length = variables.body_length, later = start_timer,
    send_probe = function(...) return hung_peer_detector:send_within_limits(...) end,
})
local peer_registry = peers.new({
    dict = ngx.shared.headgate_peers, counters = counters, now = monotonic_now, random = math.random,
    semaphore = semaphore, log = log_notice, backlog = peer_backlog, turns = client_turns,
    workers = ngx.worker.count, get = get_variable, client_closed = connection.closed,
    defer = core.cleanups.defer, is_body_unsent = upload_judge.is_body_unsent, on_cut_upload = upload_judge.examine,
    set_reason = function(reason) ngx.var.headgate_reason = reason end,
    lacks_ports = source_ports.new({ now = monotonic_now, report = report_port_error }),
    refresh = function(id)
        if upstreams:get(id, state:stamp()) then
            return false
        end
        local last_version = upstreams:last(id)
        -- A timer drops the last version of a deleted upstream, and a worker that is exiting runs no timers.
        return not last_version or last_version.count == 0 or ngx.worker.exiting()
    end,
    on_abandoned = function(upstream_state, peer, read_variable)
        hung_peer_detector:suspect(upstream_state, peer, read_variable)
    end,
})
hung_peer_detector = hang_detector.new({
    peers = peer_registry, ngx = ngx, semaphore = semaphore, later = start_timer,
    send = function(address, target) return probe.send(ngx.socket.tcp, address, target) end,
})
local close_surplus_connections = idle_connections.new({
    dict = ngx.shared.headgate_peers, worker = ngx.worker, connections = proxied_requests,
    sleep = function(seconds) ngx.sleep(seconds) end,
})
local activity = cluster_activity.new({
    dict = ngx.shared.headgate_peers, now = monotonic_now, worker = ngx.worker,
    idle_sockets = proxied_requests.list_idle_addresses,
    count = function(cluster, amount)
        local add = filter_counters.new(ngx.shared.headgate_metrics, "cluster_requests_total", cluster)
        add(amount)
    end,
})

--- Like ngx.crc32_long, but also accepts a span (a pointer and a length, see span.lua).
local function crc32(text)
    -- The local variable avoids a tail call, which LuaJIT cannot compile.
    local sum = ffi.C.ngx_http_lua_ffi_crc32_long(span.data_of(text), #text)
    return sum
end

upstreams = state:kind("upstream", builder.new({
    crc32 = crc32, get = get_variable, random = math.random, now = monotonic_now, peers = peer_registry, ngx = ngx,
    dict = ngx.shared.headgate_clients, saved_bindings = saved.bindings, group = group_sender, activity = activity,
}))

local sessions = route_sessions.new({ ngx = ngx, get = get_variable, state = state, upstreams = upstreams })
local host_cas = system_authorities.new({ extra_paths = config.ca_paths, meta = core.meta, load = config.load })
-- The TLS settings for connections to backends, such as CA certificates. The daemon pushes them as objects of the kind "setting".
local backend_tls = state:kind("setting", tls_settings.builder(ssl, host_cas.store))
local policy_tries = tries.new({
    ngx = ngx, get = get_variable, get_request = base.get_request, place = current_request_key, state = state,
    tls = backend_tls, sessions = sessions, now = monotonic_now, random = math.random,
    closed = connection.closed,
})

local function free_cache_disk()
    return bodies.free(config.cache_folder)
end

local SMALL_RESPONSE_BYTES = 1024 * 1024
local response_cache = config.cache_folder and cache.new({
    ngx = ngx, get = get_variable, set = variables.set, handover = handover, peers = peer_registry,
    peek_socket = config.retry_socket,
    tries = policy_tries, space = config.cache_space, small_bytes = SMALL_RESPONSE_BYTES, free = free_cache_disk,
    downloads = downloads.new({
        current = download.current, small_bytes = SMALL_RESPONSE_BYTES, large_bytes = config.cache_space / 16, free = free_cache_disk,
        counters = counters, later = start_timer, sleep = ngx.sleep, now = monotonic_now,
    }),
})

local spare_try_detector = spare_try.new({
    path = config.retry_socket, api = ngx_balancer, tcp = ngx.socket.tcp, now = monotonic_now,
    exiting = ngx.worker.exiting, log = log_notice,
})

local logins = windows_login.new({
    config = config, ngx = ngx, get = get_variable, authorization = core.known_headers.authorization, place = current_request_key,
    defer = config.log_phase and core.cleanups.defer or nil, used_keepalive = used_keepalive, now = monotonic_now, random = math.random,
})

local request_scanner = open_requests.new({
    handover = handover, peers = peer_registry, hang_detector = hung_peer_detector,
    stranded = stranded.new({ state = state, upstreams = upstreams, spare = spare_try_detector, policy_tries = policy_tries }),
    limited = config.limited,
    sleep = function(seconds) ngx.sleep(seconds) end,
})

--- Call this when a worker starts.
local function start_periodic_work()
    local ok, err = ngx.timer.every(1, function(is_worker_exiting)
        activity:tick()
        if is_worker_exiting then
            -- The timer will not fire again, but long requests such as WebSockets may stay open. drain() scans until they have ended.
            return request_scanner.drain()
        end
        logins.tick()
        request_scanner.tick()
        hung_peer_detector:tick()
        close_surplus_connections()
        request_scanner.follow_stalled()
    end)
    if not ok then
        ngx.log(ngx.ERR, "cannot start the timer that detects hung endpoints: ", err)
    end
end

return {
    start = start_periodic_work,
    cluster_activity = activity,
    hang_detector = hung_peer_detector,
    request_scanner = request_scanner,
    on_replace = slow_start.push_observer({
        state = core.dict, dict = ngx.shared.headgate_peers, decode = cjson.decode, now = monotonic_now,
    }),
    peers = peer_registry,
    upstreams = upstreams,
    sessions = sessions,
    backend_tls = backend_tls,
    host_cas = host_cas,
    tries = policy_tries,
    cache = response_cache,
    logins = logins,
    is_body_unsent = upload_judge.is_body_unsent,
    spare_try = spare_try_detector,
}

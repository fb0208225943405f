--- Connects the modules to each other and to nginx. The master runs it once for each load of the
-- configuration, and the workers inherit the result. Its functions are the phases, which nginx.conf
-- calls through the global that load.lua sets.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local ngx_balancer = require "ngx.balancer"
local ngx_re = require "ngx.re"
local process = require "ngx.process"
local semaphore = require "ngx.semaphore"
local ssl = require "ngx.ssl"
local base = require "resty.core.base"
require "resty.core.regex" -- for pcre.lua
require "resty.core.hash" -- for crc32()
require "resty.core.request" -- for header_list.lua and query.lua

local acme = require "headgate.listener.acme"
local ambiguity = require "headgate.route.protection.ambiguity"
local balancer = require "headgate.upstream.balancer"
local backend_context = require "headgate.upstream.policy.tls"
local bodies = require "headgate.route.bodies"
local cached = require "headgate.upstream.cached"
local calls = require "headgate.upstream.calls"
local certificate = require "headgate.listener.certificate"
local client_certificate = require "headgate.filter.clientcertificate.handler"
local client_socket = require "headgate.ffi.client_socket"
local clients = require "headgate.http.address_list"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local control = require "headgate.control.api"
local cookie = require "headgate.upstream.affinity.cookie"
local countries = require "headgate.http.countries"
local errors = require "headgate.init.error_log"
local explain = require "headgate.route.explain"
local filter_request = require "headgate.pdk.request"
local filters = require "headgate.route.filters"
local forwarding = require "headgate.http.forwarding"
local framing = require "headgate.upstream.framing"
local growing_bodies = require "headgate.ffi.growing_bodies"
local global_rules = require "headgate.route.global_rules"
local group_quotas = require "headgate.group.quotas"
local group_sender = require "headgate.group.sender"
local h2c = require "headgate.listener.h2c"
local handover = require "headgate.route.handover"
local header_list = require "headgate.ffi.header_list"
local heap = require "headgate.init.heap"
local last_request = require "headgate.listener.last_request"
local layout = require "headgate.ffi.layout"
local listener_handshakes = require "headgate.listener.handshakes"
local listener_requests = require "headgate.listener.requests"
local listeners = require "headgate.listener.listeners"
local load_number = require "headgate.init.load_number"
local lru_cache = require "headgate.listener.lru_cache"
local metrics = require "headgate.telemetry.metrics"
local own_route = require "headgate.route.own_route"
local passthrough = require "headgate.listener.passthrough"
local pcre = require "headgate.ffi.pcre"
local pdk = require "headgate.pdk.services"
local peers = require "headgate.upstream.peers"
local previous_load = require "headgate.route.previous_load"
local query = require "headgate.ffi.query"
local quic = require "headgate.listener.quic"
local quota_files = require "headgate.shared.quota_files"
local random = require "headgate.ffi.random"
local regex = require "headgate.ffi.regex"
local regex_time = require "headgate.route.regex_time"
local report = require "headgate.control.report"
local request = require "headgate.route.request"
local request_fields = require "headgate.ffi.request_fields"
local request_head = require "headgate.http.request_head"
local request_id = require "headgate.telemetry.request_id"
local reserved = require "headgate.route.protection.reserved"
local response_lines = require "headgate.ffi.response_lines"
local router = require "headgate.route.router"
local rule_hosts = require "headgate.route.matching.hosts"
local route_sessions = require "headgate.upstream.affinity.sessions"
local shared_counters = require "headgate.shared.counters"
local siblings = require "headgate.control.siblings"
local span = require "headgate.ffi.span"
local spare_try = require "headgate.upstream.spare_try"
local stall = require "headgate.control.stall"
local state = require "headgate.shared.state"
local ticket_keys = require "headgate.ffi.ticket_keys"
local tickets = require "headgate.listener.tickets"
local traceparent = require "headgate.telemetry.traceparent"
local tracing = require "headgate.telemetry.tracing"
local traffic = require "headgate.telemetry.traffic"
local tries = require "headgate.upstream.policy.tries"
local variable = require "headgate.ffi.variable"
local was_kept = require("headgate.ffi.peer").was_kept

local ngx = ngx
local dict, meta = ngx.shared.headgate_state, ngx.shared.headgate_meta
local shared_peers = ngx.shared.headgate_peers

pcall(ffi.cdef, "extern volatile uintptr_t ngx_current_msec;")

--- Seconds of the monotonic clock of nginx's timers, which is the same in all workers.
local function steady()
    return tonumber(ffi.C.ngx_current_msec) / 1000
end

pcall(ffi.cdef, "extern volatile uintptr_t *ngx_stat_accepted, *ngx_stat_handled;")

local function count_connections()
    local handled = tonumber(ffi.C.ngx_stat_handled[0]) -- first: it never exceeds the other
    local accepted = tonumber(ffi.C.ngx_stat_accepted[0])
    return { accepted = accepted, dropped = accepted - handled }
end

--- The connections that were accepted since nginx started, and those of them that were dropped at
-- once, because a worker had no room for them.
-- @treturn table accepted, dropped; empty where nginx is built without stub_status
local function connections()
    local ok, counts = pcall(count_connections)
    return ok and counts or {}
end

--- Let others run. nginx without OpenResty's patches warns of a sleep of 0 each time.
local function pause()
    ngx.sleep(0.001)
end

-- A parsed certificate takes about 10 KiB in each of up to 64 workers. A cache miss makes a full
-- handshake 2.6 times as expensive.
local CERTIFICATES = 1024

--- Free a parsed certificate. OpenSSL counts the references of open connections itself.
local function free_certificate(parsed)
    local chain, key = parsed.chain, parsed.key
    parsed.chain, parsed.key = nil, nil
    if chain then
        ffi.C.ngx_http_lua_ffi_free_cert(ffi.gc(chain, nil))
        ffi.C.ngx_http_lua_ffi_free_priv_key(ffi.gc(key, nil))
    end
end

local own_report = report.new({
    meta = meta, now = steady, encode = cjson.encode,
    leaving = function() return ngx.worker.exiting() end,
})
local own_counters = assert(shared_counters.open({
    dict = shared_peers, home = meta, now = steady, random = math.random,
}))
local view = state.new({
    dict = dict, meta = meta, counters = own_counters, decode = cjson.decode, report = own_report,
    yield = pause,
})
local settings = view:kind("setting", function(decoded) return decoded end)
local client_lists = view:kind("setting", clients.build)
local own_peers = peers.new({
    dict = shared_peers, counters = own_counters, now = steady, random = math.random,
    semaphore = semaphore, log = function(...) ngx.log(ngx.NOTICE, ...) end,
})

local variables = variable.open({
    var = ngx.var, get_request = base.get_request, nginx = ffi.C,
    allocate = request_fields.allocate,
})
local get = variables.get

--- ngx.crc32_long for a text (span.lua).
local function crc32(text)
    local sum = ffi.C.ngx_http_lua_ffi_crc32_long(span.data(text), #text)
    return sum
end

local own_quotas = config.quota_folder and quota_files.new(config.quota_folder)
local group = ngx.shared.headgate_group and group_sender.new({
    dict = ngx.shared.headgate_group, later = ngx.timer.at, now = ngx.now,
    quotas = own_quotas and group_quotas.new(own_quotas, ngx.md5_bin),
})

local upstreams = view:kind("upstream", balancer.builder({
    crc32 = crc32, get = get, random = math.random, now = steady, peers = own_peers, ngx = ngx,
    dict = ngx.shared.headgate_clients, group = group,
}))

--- Is a later load of the configuration in force?
local function retired()
    return ngx.worker.exiting() or load_number.over(meta, config.load)
end

local hosts = view:kind("host", previous_load.keeping(rule_hosts.builder({
    other = router.build_host, route = router.build_route, dict = dict, decode = cjson.decode,
}), retired))

local function nginx_version()
    local n = ngx.config.nginx_version
    return string.format("%d.%d.%d", n / 1000000, n / 1000 % 1000, n % 1000)
end

local _M = { report = own_report, state = view }

local handed = handover.new({ get_request = base.get_request })
local sessions = route_sessions.new({ ngx = ngx, get = get, state = view, upstreams = upstreams })
local backend_tls = view:kind("setting", backend_context.builder(ssl))
local own_tries = tries.new({
    ngx = ngx, get = get, get_request = base.get_request, place = handed.place, state = view,
    tls = backend_tls, sessions = sessions, now = steady, random = math.random,
    closed = connection.closed,
})
--- rewrite_by_lua after a failed try of a route with a backend policy.
_M.retry = own_tries.retry

local read_query = query.reader({ get_request = base.get_request, nginx = ffi.C })
ngx_re.opt("jit_stack_size", pcre.STACK_BYTES)
local regex_runs = regex_time.new({
    pcre = function(go_on) return pcre.new({ nginx = ffi.C, go_on = go_on }) end,
    data = span.data, place = handed.place, clocks = stall.CLOCKS,
})
local re = regex.new(regex_runs.run)

--- re.find for the groups of a rewrite. Without them the peer would get another path.
local function find_or_refuse(subject, pattern, options, _, n)
    local from, to, err = re.find(subject, pattern, options, nil, n)
    if err then
        return ngx.exit(ngx.HTTP_SERVICE_UNAVAILABLE)
    end
    return from, to
end

local function new_router(found_in)
    return router.new({
        hosts = found_in, re_find = re.find, re_match = re.match, sessions = sessions,
        get = get, args = read_query, random = math.random,
    })
end

local own_router = new_router(hosts)

local own_ids = request_id.new({ set = variables.set, nginx = ffi.C })

--- The status of the answer, as ngx.status gives it, read as variable.lua reads.
local function status_now()
    local status = ffi.C.ngx_http_lua_ffi_get_resp_status(base.get_request())
    return status
end

--- Seconds since the current request began, by the wall clock. From the functions behind
-- ngx.now and ngx.req.start_time, which end in calls of a built-in (see variable.lua).
local function request_age()
    local seconds = ffi.C.ngx_http_lua_ffi_now()
        - ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

--- When the current request began, likewise.
local function request_start()
    local seconds = ffi.C.ngx_http_lua_ffi_req_start_time(base.get_request())
    return seconds
end

local on_a_listener = rule_hosts.label_finder({
    dict = dict, state = view, hosts = hosts, now = steady,
})

--- Is the route or upstream of a metrics series still pushed?
local function has_route(label)
    local id = metrics.upstream_of(label)
    if id then
        return dict:get("upstream/" .. id) ~= nil
    end
    local host = hosts:get(metrics.host_of(label), view:stamp())
    return host ~= nil and metrics.has_label(host, label)
        or on_a_listener(metrics.host_of(label), label)
end

local own_metrics = metrics.new({
    dict = ngx.shared.headgate_metrics, get = get, now = ngx.now,
    numbers = variables, fields = request_fields, handover = handed,
    age = request_age, peers = own_peers, exists = has_route,
    traffic = config.metrics and traffic.new({ dict = ngx.shared.headgate_traffic, now = ngx.now }),
    yield = pause,
})

local headers = header_list.new({ get_request = base.get_request, nginx = ffi.C })

local trace_ids = traceparent.generator()
local tracer = config.tracing and tracing.new({
    settings = config.tracing, dict = ngx.shared.headgate_traces, get = get, handover = handed,
    req = ngx.req, ids = trace_ids, random = math.random, now = steady,
    may_have = headers.may_have, append = variables.append, later = ngx.timer.at,
    clock = tracing.clock, started = request_start, age = request_age,
})

local distrust = forwarding.new({
    names = config.forwarding, get = get, clear = ngx.req.clear_header, list = headers.list,
    trusts = config.trusts,
})

local own_bodies = config.body_space and bodies.new({
    space = config.body_space, most = config.body_most, counters = own_counters,
    place = handed.place, watch = growing_bodies.new({ ngx = ngx, get_request = base.get_request }),
    ends = config.log_phase,
    free = function() return bodies.free(config.body_folder) end,
}) or nil

local own_cache = config.cache_folder and cached.new({
    ngx = ngx, get = get, set = variables.set, handover = handed, peers = own_peers,
    tries = own_tries, space = config.cache_space,
    free = function() return bodies.free(config.cache_folder) end,
})

local for_pdk = {
    ngx = ngx, get = get, body = variables.body, re = re, response = response_lines, now = steady,
    random = math.random, config = config, state = view, counters = own_counters, handover = handed,
    router = own_router, upstreams = upstreams, clients = client_lists, bodies = own_bodies,
    append = variables.append, header_list = headers.list, find_header = headers.find,
    country = countries.finder(config.countries, steady), group = group,
}
for_pdk.builtin = {
    tries = own_tries, sessions = sessions, backend_tls = backend_tls,
    upstream = function() return upstreams:get(handed.upstream(), view:stamp()) end,
    own_route = function(name, call, r) return own_route.find(for_pdk, name, call, r) end,
    authorities = config.authorities, session_name = connection.session_name,
    quota_files = own_quotas,
    cookie_mark = cookie.mark_of, cookie_is_for = cookie.is_for, cache = own_cache,
}
local own_filters = filters.new({
    place = handed.place, state = view, report = own_report, exit = ngx.exit,
    kinds = filters.load(pdk.new(for_pdk)), metatable = filter_request.metatable(for_pdk),
    unknown = own_cache and own_cache.header,
})

local function has_host(name)
    return dict:get("host/" .. name) ~= nil
end

local own_listeners = listeners.new({
    state = view, has_host = has_host, config = config, parse = ssl.parse_pem_cert,
})

local function by_listener(inner, unverified)
    return reserved.router(listener_requests.router({
        listeners = own_listeners, router = inner, get = get, whole = variables.whole,
        connection = connection, destination = client_socket.destination, unverified = unverified,
    }), config.reserved, get)
end

local whole_router = by_listener(new_router(view:kind("host", rule_hosts.builder({
    other = router.build_whole_host, route = router.build_whole_route, whole = true,
    dict = dict, decode = cjson.decode,
}))), true)
local for_rules = {
    ngx = ngx, get = get, re = re, config = config, state = view, report = own_report,
    restart_regexes = regex_runs.restart,
    rules = view:kind("setting", global_rules.build), router = whole_router,
}
--- header_filter_by_lua, where headers are set for all hosts.
_M.set_headers = global_rules.header_filter(for_rules)

--- Make a request phase: that of clients, or that of explain, which brings some parts of its own.
local function new_route(o)
    local route = request.new({
        ngx = ngx, state = view, settings = settings, report = own_report,
        profiles = config.profiles, random = math.random, re_find = find_or_refuse,
        router = o.router, upstreams = o.upstreams, clients = o.clients, peers = o.peers,
        metrics = o.metrics, get = get, handover = o.handover, identify = own_ids.set,
        misdirected = config.passthrough and passthrough.misdirected,
        logged = config.access_log, hsts = config.hsts, distrust = distrust,
        body = variables.body, bodies = o.bodies, streaming = config.streaming,
        own_headers = config.own_headers, sent = o.sent, filters = own_filters, note = o.note,
        trace = o.trace, hang_up = o.hang_up, set = variables.set, head = o.head,
        plain_steps = o.plain_steps,
        path = variables.path, loose = config.loose_paths, ambiguous = o.ambiguous,
        ambiguity = ambiguity.new({
            router = o.unwatched or o.router, filters = own_filters, loose = config.loose_paths,
        }),
    })
    return regex_runs.timed(global_rules.around(route, for_rules, o.refused))
end

--- server_rewrite_by_lua: function(scheme).
_M.route = last_request.around(new_route({
    router = by_listener(own_router), hang_up = connection.hang_up,
    upstreams = upstreams, clients = client_lists, handover = handed,
    peers = own_peers, metrics = config.metrics and own_metrics or nil, bodies = own_bodies,
    trace = tracer and tracer.begin, plain_steps = config.plain_steps,
    head = not config.trusts and request_head.new(variables, headers.list),
}), { get = get, counters = own_counters, load = config.load })

if config.acme then
    _M.route = acme.around(_M.route, { ngx = ngx, get = get, meta = meta, decode = cjson.decode })
end

--- The same where nginx cannot tell HTTP/2 from HTTP/1.1, and rewrite_by_lua of its preface.
_M.route_or_h2c, _M.switch_to_h2c = h2c.new({ ngx = ngx, status = status_now, route = _M.route })

local watched = explain.watch({
    router = whole_router, upstreams = upstreams,
    clients = client_lists, address = function() return ngx.var.remote_addr end,
    publish = function(seen) ngx.var.headgate_explain = cjson.encode(seen) end,
    revision = function() return view:committed() end,
})
--- server_rewrite_by_lua of the sockets of `headgate explain`: function(scheme).
_M.explain = explain.phase({
    var = ngx.var,
    route = new_route({
        router = watched.router, upstreams = watched.upstreams, clients = watched.clients,
        unwatched = whole_router, ambiguous = watched.ambiguous,
        -- Explained requests have no log phase, which would clear what was handed over.
        handover = handover.new({ get_request = base.get_request }),
        sent = function(target) ngx.var.headgate_target = target end, note = watched.note,
        refused = watched.refused, hang_up = function() return ngx.exit(ngx.HTTP_FORBIDDEN) end,
    }),
})
--- content_by_lua of the peer that explained requests are sent to.
_M.explained = explain.echo({ ngx = ngx, encode = cjson.encode })

local spare = spare_try.new({
    path = config.retry_socket, api = ngx_balancer, tcp = ngx.socket.tcp, now = steady,
    exiting = ngx.worker.exiting, log = function(...) ngx.log(ngx.NOTICE, ...) end,
})
--- balancer_by_lua of the pool of spare_try.lua.
_M.balance_retry = spare.balance

--- balancer_by_lua.
_M.balance = balancer.new({
    ngx = ngx, api = ngx_balancer, get = get, handover = handed, state = view,
    upstreams = upstreams, spare = spare, policy_tries = own_tries, was_kept = was_kept,
    claim = own_cache and own_cache.claim,
})
if tracer then
    _M.balance = tracer.timed(_M.balance)
end

--- log_by_lua: the end of each request.
function _M.log()
    local id, status = handed.upstream(), status_now()
    if id then
        own_peers:finished(id, status, get)
    end
    if config.metrics then
        own_metrics:count(status)
    end
    if own_bodies then
        own_bodies:leave()
    end
    if tracer then
        tracer.finish(status)
    end
    handed.forget()
end

--- rewrite_by_lua and header_filter_by_lua of routes with filters, and their log_by_lua in explain.
_M.run_steps, _M.filter_steps, _M.end_steps =
    own_filters.run, own_filters.header, own_filters.log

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
    return ngx.exit(own_bodies:lacked_room() and 507 or 500)
end

--- log_by_lua of routes with filters.
function _M.log_steps()
    if config.log_phase then
        _M.log()
    end
    own_filters.log()
end

--- header_filter_by_lua, where it is asked for.
_M.check_answer = framing.new({
    ngx = ngx, status = status_now, get = get, handover = handed,
})

local certificates = view:kind("cert", certificate.build_certificate)

local function reject()
    return ngx.exit(ngx.ERROR)
end

local certificate_of_host, parsed_certificate = certificate.new({
    ssl = ssl, state = view, settings = settings, report = own_report,
    sni = view:kind("sni", certificate.build_sni),
    certificates = certificates, reject = reject,
    has_host = function(name) return not name:find("/", 1, true) and has_host(name) end,
    cache = lru_cache.new(CERTIFICATES, function(parsed, id)
        free_certificate(parsed)
        if id then
            certificates:forget(id)
        end
    end),
    log = function(...) ngx.log(ngx.ERR, ...) end,
})

local handshakes = listener_handshakes.new({
    ssl = ssl, listeners = own_listeners, state = view, connection = connection, reject = reject,
    parsed = parsed_certificate, sees_hellos = config.passthrough ~= nil,
})

--- ssl_client_hello_by_lua, while TLS is passed through, a Gateway verifies clients, or the group
-- shares its session tickets.
_M.pass_through = config.passthrough and handshakes.hello(
    passthrough.new({
        ngx = ngx, router = own_router, state = view, socket = config.passthrough,
        reserved = config.reserved,
    }),
    passthrough.to_listener({ ngx = ngx, socket = config.passthrough }))

if config.acme_socket then
    _M.pass_through = acme.before_hello(_M.pass_through,
        passthrough.giver({ ngx = ngx, socket = config.acme_socket }))
end

if config.ticket_seconds then
    _M.pass_through = tickets.before_hello(_M.pass_through, {
        group = group, seconds = config.ticket_seconds, now = steady, keys = ticket_keys,
    })
end

--- ssl_certificate_by_lua.
_M.choose_certificate = handshakes.certificate(certificate_of_host)

--- content_by_lua for clients whose certificate nginx has refused.
_M.refuse_certificate = client_certificate.refusal(function(name, path)
    local host = own_router:host(name, view:stamp())
    return host and own_router:match(host, path)
end)

--- content_by_lua of the control socket.
_M.control = control.new({
    ngx = ngx, dict = dict, meta = meta, config = config, encode = cjson.encode,
    decode = cjson.decode, now = steady, state = view, upstreams = upstreams, peers = own_peers,
    master_pid = process.get_master_pid, nginx_version = nginx_version(),
    retired = retired, yield = pause, group = group,
    traffic = ngx.shared.headgate_traffic, traces = ngx.shared.headgate_traces,
    siblings = function() return siblings.new(io.open) end,
    exposition = {
        dict = ngx.shared.headgate_metrics, get = get, connections = connections,
        dicts = {
            { name = "state", dict = dict }, { name = "meta", dict = meta },
            { name = "peers", dict = shared_peers },
            { name = "metrics", dict = ngx.shared.headgate_metrics },
            { name = "clients", dict = ngx.shared.headgate_clients },
        },
    },
})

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
    load_number.claim(meta, config.load)
    own_peers:sweep(view:sweep() and pushed or nil, view.yield)
    local now, reaped = steady(), shared_peers:get("reaped")
    -- The key has no TTL, which would follow the wall clock. It does no harm if two workers reap at
    -- once.
    if (not reaped or now - reaped >= 1) and shared_peers:safe_set("reaped", now) then
        own_counters:reap(own_report.pid, siblings.new(io.open))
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
    own_report.pid, own_report.generation = ngx.worker.pid(), config.generation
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
    ngx.timer.at(0, spare.tick)
    local ok, err = ngx.timer.every(1, function(premature)
        if not premature then
            tick()
        elseif config.http3 then
            quic.leave()
        end
        own_report:write()
        own_metrics:tick(premature)
        if tracer then
            tracer.flush()
        end
        if group then
            group:flush()
        end
        spare.tick()
    end)
    if not ok then
        ngx.log(ngx.ERR, "the timer of the worker: ", err)
    end
    check_structures()
    view:refresh()
    own_report:write()
    -- One worker is enough. After a reload, its successor continues where it stopped.
    if config.error_queue and ngx.worker.id() == 0 then
        local queue = errors.new({
            path = config.error_queue, write = function(text) io.stderr:write(text) end,
            yield = pause,
        })
        ngx.timer.every(errors.SECONDS, function() queue:drain() end)
    end
end

return _M

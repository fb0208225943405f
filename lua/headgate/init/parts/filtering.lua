--- Loads the filters, such as authentication and rate limits, and builds the plugin development kit (PDK), the API through which
-- filters use the rest of the proxy. It also creates the tracker of the disk space that request bodies use.
local base = require "resty.core.base"

local balancing = require "headgate.init.parts.balancing"
local bodies = require "headgate.route.bodies"
local class_suffix = require("headgate.route.class").suffix
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local cookie = require "headgate.upstream.affinity.cookie"
local core = require "headgate.init.parts.core"
local descriptors = require "headgate.ffi.descriptors"
local countries = require "headgate.http.countries"
local filter_request = require "headgate.pdk.request"
local filters = require "headgate.route.filters"
local growing_bodies = require "headgate.ffi.growing_bodies"
local respond = require "headgate.http.respond"
local own_route = require "headgate.route.own_route"
local pdk = require "headgate.pdk.services"
local response_lines = require "headgate.http.response_lines"
local routing = require "headgate.init.parts.routing"
local telemetry = require "headgate.init.parts.telemetry"

local ngx = ngx
local state = core.state
local handover = core.handover
local upstreams = balancing.upstreams
local response_cache = balancing.cache

local body_space
if config.body_space then
    body_space = bodies.new({
        total_bytes = config.body_space,
        default_max_bytes = config.body_most,
        can_release = config.log_phase, -- whether Lua runs at the end of every request, which is needed to release the space
        watch_growth = growing_bodies.new({ ngx = ngx, get_request = base.get_request, later = core.timers.later }),
        free_disk_bytes = function() return bodies.free(config.body_folder) end,
        meta = core.meta,
        file_limit = descriptors.limit,
        counters = core.counters,
        place = handover.place,
    })
end

local pdk_deps = {
    settle_reason = telemetry.failures.determine_reason,
    get = core.get,
    append = core.variables.append,
    body = core.variables.body_length,
    header_list = core.headers.list, find_header = core.headers.find,
    odd_headers = config.odd_headers,
    response = response_lines,
    defer = core.cleanups.defer,

    ngx = ngx, random = math.random,
    re = routing.re,
    now = core.now,
    later = core.timers.later,

    config = config, state = state, router = routing.router, handover = handover, upstreams = upstreams,
    clients = core.client_lists,
    country = countries.finder(config.countries, core.now),

    stores = core.stores,
    counters = core.counters,
    bodies = body_space,
    group = core.group,
    report = core.report,
}

local function current_upstream()
    return upstreams:get(handover.upstream(), state:stamp())
end

-- An upstream can span several Kubernetes clusters, and a tester can pick one of them with the header Headgate-Cluster.
-- Report whether the current request does so. Such requests bypass the response cache.
local function selects_test_cluster()
    local upstream = current_upstream()
    return upstream and upstream.clusters and upstream.clusters:requested_test_cluster() ~= nil
end

-- Internals that only headgate's built-in filters use.
pdk_deps.builtin = {
    tries = balancing.tries,
    sessions = balancing.sessions,
    backend_tls = balancing.backend_tls,
    cache = response_cache,
    upstream = current_upstream,
    draw_backend = balancing.logins.random,
    selects_test_cluster = selects_test_cluster,
    own_route = function(hostname, subrequest, client_request, ingress_class)
        return own_route.find(pdk_deps, hostname, subrequest, client_request, ingress_class)
    end,
    authorities = config.authorities,
    class_suffix = class_suffix,
    session_name = connection.session_name,
    hang_detector = balancing.hang_detector,
    quota_files = core.quota_files,
    cookie_mark = cookie.mark_of, cookie_is_for = cookie.is_for,
}
local filter_kinds = filters.load(pdk.new(pdk_deps))

local filter_runner = filters.new({
    place = handover.place, state = state, report = core.report, exit = ngx.exit,
    kinds = filter_kinds, odd_headers = config.odd_headers,
    metatable = filter_request.metatable(pdk_deps),
    -- When nginx refreshes a cached response in the background, it uses a subrequest, which has no filters of its own. The cache must still
    -- see the headers of that response.
    fallback_header_filter = response_cache and response_cache.header,
})
respond.set_inspection_test(filter_runner.is_inspected)

return {
    bodies = body_space,
    filters = filter_runner,
}

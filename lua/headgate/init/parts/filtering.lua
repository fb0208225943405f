--- Loads the filters, such as authentication and rate limits, and builds the plugin development kit (PDK), the API through which
-- filters use the rest of the proxy. It also creates the tracker of the disk space that request bodies use.
-- This file only wires objects together. `core`, `balancing`, `routing` and `telemetry` hold the objects that the other startup
-- modules have created.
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
local own_route = require "headgate.route.own_route"
local pdk = require "headgate.pdk.services"
local response_lines = require "headgate.http.response_lines"
local routing = require "headgate.init.parts.routing"
local telemetry = require "headgate.init.parts.telemetry"

local ngx = ngx
local monotonic_now = core.now
local worker_report = core.report -- the status that this worker publishes for the daemon
local counters = core.counters -- the counters that all workers share
local state = core.state -- the configuration that the daemon has pushed
local client_lists = core.client_lists -- IP allow-lists
local variables = core.variables -- fast access to nginx variables, in place of ngx.var
local get_variable = core.get
local handover = core.handover -- carries the routing result to later phases
local current_request_key = handover.place -- returns a key that identifies the current request
local headers = core.headers
local start_timer = core.timers.later
local group = core.group -- replicates state to the other edge hosts, or nil
local quota_files = core.quota_files -- keep the counts of request quotas across restarts
local upstreams = balancing.upstreams
local response_cache = balancing.cache
local re = routing.re -- the regex engine
local router = routing.router

local body_space -- stays nil if disk space is not limited
if config.body_space then
    body_space = bodies.new({
        total_bytes = config.body_space,
        default_max_bytes = config.body_most, -- the default limit for one body
        can_release = config.log_phase, -- whether Lua runs at the end of every request, which is needed to release the space
        -- Stops a body of unknown length, such as a chunked upload, when it outgrows the allowed space.
        watch_growth = growing_bodies.new({ ngx = ngx, get_request = base.get_request, later = start_timer }),
        free_disk_bytes = function() return bodies.free(config.body_folder) end,
        meta = core.meta, -- the shared dict for status information
        file_limit = descriptors.limit, -- returns the worker's limit of open files
        counters = counters, place = current_request_key,
    })
end

-- Everything that the PDK needs.
local pdk_deps = {
    settle_reason = telemetry.failures.determine_reason, -- determines and records why the current request has failed
    get = get_variable,
    append = variables.append, -- appends the value of an nginx variable to a string buffer
    body = variables.body_length,
    header_list = headers.list, find_header = headers.find, -- read the request headers
    odd_headers = config.odd_headers, -- true if nginx accepts header names such as X_User
    response = response_lines, -- edits the response headers
    defer = core.cleanups.defer, -- registers a cleanup that runs even if nginx aborts the request's Lua code
    country = countries.finder(config.countries, monotonic_now), -- looks up the country of an IP address
    stores = core.stores, -- the filters' key-value stores

    -- The runtime.
    ngx = ngx, re = re, now = monotonic_now, random = math.random, later = start_timer,
    -- The configuration and routing.
    config = config, state = state, router = router, handover = handover, upstreams = upstreams, clients = client_lists,
    -- The state that is shared with other workers, other edge hosts and the daemon.
    counters = counters, bodies = body_space, group = group, report = worker_report,
}

-- Return the upstream that the router has chosen for the current request.
local function current_upstream()
    return upstreams:get(handover.upstream(), state:stamp()) -- the stamp is the current version of the configuration
end

-- An upstream can span several Kubernetes clusters, and a tester can pick one of them with the header Headgate-Cluster.
-- Report whether the current request does so. Such requests bypass the response cache.
local function selects_test_cluster()
    local upstream = current_upstream()
    return upstream and upstream.clusters and upstream.clusters:requested_test_cluster() ~= nil
end

-- Internals that only headgate's built-in filters use.
pdk_deps.builtin = {
    tries = balancing.tries, -- applies a route's timeouts and retries
    sessions = balancing.sessions, -- sticky sessions
    backend_tls = balancing.backend_tls,
    cache = response_cache,
    upstream = current_upstream,
    selects_test_cluster = selects_test_cluster,
    -- Find the route for a filter's subrequest whose URL points back at this gateway.
    own_route = function(hostname, subrequest, client_request, ingress_class)
        return own_route.find(pdk_deps, hostname, subrequest, client_request, ingress_class)
    end,
    -- `authorities` maps hostnames to the CAs of their client certificates.
    authorities = config.authorities,
    class_suffix = class_suffix, -- returns the suffix of the host IDs in an Ingress class, such as "/@internal"
    session_name = connection.session_name, -- returns the server name with which the TLS session began
    hang_detector = balancing.hang_detector, -- ejects endpoints that accept connections but no longer respond
    quota_files = quota_files,
    -- The two cookie functions tell to which canary or upstream a sticky cookie belongs.
    cookie_mark = cookie.mark_of, cookie_is_for = cookie.is_for,
}
-- The list of all filter types, each with its name and its hooks.
local filter_kinds = filters.load(pdk.new(pdk_deps))

-- Runs the filters of each request's route.
local filter_runner = filters.new({
    place = current_request_key, state = state, report = worker_report, exit = ngx.exit,
    kinds = filter_kinds, odd_headers = config.odd_headers,
    metatable = filter_request.metatable(pdk_deps), -- the methods of the request object that filters receive
    -- When nginx refreshes a cached response in the background, it uses a subrequest, which has no filters of its own. The cache must still
    -- see the headers of that response.
    fallback_header_filter = response_cache and response_cache.header,
})

return {
    bodies = body_space,
    filters = filter_runner,
}

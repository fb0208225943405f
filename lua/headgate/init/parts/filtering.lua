--- Loads the filters, such as authentication and rate limits, and builds the plugin development kit (PDK), the API through which
-- filters use the rest of the proxy. It also creates the tracker of the disk space that request bodies use.
--
-- This file only wires objects together. `core`, `balancing`, `routing` and `telemetry` hold the objects that the other startup
-- modules have created. `config` holds the settings that are fixed until nginx reloads.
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
local state = core.state -- the routes, upstreams and other objects that the daemon pushes at run time
local handover = core.handover -- carries the routing result to later phases
local upstreams = balancing.upstreams
local response_cache = balancing.cache

-- Tracks the disk space that buffered bodies use. It stays nil if that space is not limited.
local body_space
if config.body_space then
    body_space = bodies.new({
        total_bytes = config.body_space,
        default_max_bytes = config.body_most, -- the default limit for one body
        can_release = config.log_phase, -- whether Lua runs at the end of every request, which is needed to release the space
        -- Stops a body of unknown length, such as a chunked upload, when it outgrows the allowed space.
        watch_growth = growing_bodies.new({ ngx = ngx, get_request = base.get_request, later = core.timers.later }),
        free_disk_bytes = function() return bodies.free(config.body_folder) end,
        meta = core.meta, -- the shared dict for status information
        file_limit = descriptors.limit, -- returns the worker's limit of open files
        counters = core.counters,
        place = handover.place, -- returns a key that identifies the current request
    })
end

-- Everything that the PDK needs.
local pdk_deps = {
    -- Access to the current request.
    settle_reason = telemetry.failures.determine_reason, -- determines and records why the request has failed
    get = core.get, -- reads an nginx variable, faster than ngx.var
    append = core.variables.append, -- appends the value of an nginx variable to a string buffer
    body = core.variables.body_length, -- returns the length of the request body
    header_list = core.headers.list, find_header = core.headers.find, -- read the request headers
    odd_headers = config.odd_headers, -- true if nginx accepts header names such as X_User
    response = response_lines, -- edits the response headers
    defer = core.cleanups.defer, -- registers a cleanup that runs even if nginx aborts the request's Lua code

    -- The runtime.
    ngx = ngx, random = math.random,
    re = routing.re, -- the regex engine
    now = core.now, -- a monotonic clock
    later = core.timers.later, -- starts a timer

    -- The configuration and routing.
    config = config, state = state, router = routing.router, handover = handover, upstreams = upstreams,
    clients = core.client_lists, -- the allow-lists of client IPs
    country = countries.finder(config.countries, core.now), -- looks up the country of an IP address

    -- The state that is shared with other workers, other edge hosts and the daemon.
    stores = core.stores, -- the filters' key-value stores
    counters = core.counters, -- the counters that all workers share
    bodies = body_space,
    group = core.group, -- replicates state to the other edge hosts; may be nil
    report = core.report, -- the status that this worker publishes for the daemon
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
    authorities = config.authorities, -- maps hostnames to the CAs of their client certificates
    class_suffix = class_suffix, -- returns the suffix of the host IDs in an Ingress class, such as "/@internal"
    session_name = connection.session_name, -- returns the server name with which the TLS session began
    hang_detector = balancing.hang_detector, -- ejects endpoints that accept connections but no longer respond
    quota_files = core.quota_files, -- the files that keep the counts of request quotas across restarts
    -- The two cookie functions tell to which canary or upstream a sticky cookie belongs.
    cookie_mark = cookie.mark_of, cookie_is_for = cookie.is_for,
}
-- The list of all filter types, each with its name and its hooks.
local filter_kinds = filters.load(pdk.new(pdk_deps))

-- Runs the filters of each request's route.
local filter_runner = filters.new({
    place = handover.place, state = state, report = core.report, exit = ngx.exit,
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

--- Loads the filters, such as authentication and rate limits, and builds the PDK through which
-- they use the rest of the proxy. It also creates the accounting of request bodies on disk.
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
local steady = core.now
local own_report = core.report
local own_counters = core.counters
local view = core.state
local client_lists = core.client_lists
local variables = core.variables
local get = core.get
local handed = core.handover
local headers = core.headers
local later = core.timers.later
local group = core.group
local own_quotas = core.quota_files
local upstreams = balancing.upstreams
local sessions = balancing.sessions
local backend_tls = balancing.backend_tls
local own_tries = balancing.tries
local own_cache = balancing.cache
local re = routing.re
local own_router = routing.router

local own_bodies = config.body_space and bodies.new({
    space = config.body_space, most = config.body_most, counters = own_counters,
    place = handed.place,
    watch = growing_bodies.new({ ngx = ngx, get_request = base.get_request, later = later }),
    ends = config.log_phase, meta = core.meta, file_limit = descriptors.limit,
    free = function() return bodies.free(config.body_folder) end,
}) or nil

local for_pdk = {
    settle_reason = telemetry.failures.settle,
    report = own_report,
    ngx = ngx, get = get, body = variables.body, re = re, response = response_lines, now = steady,
    random = math.random, config = config, state = view, counters = own_counters, handover = handed,
    router = own_router, upstreams = upstreams, clients = client_lists, bodies = own_bodies,
    append = variables.append, header_list = headers.list, find_header = headers.find,
    country = countries.finder(config.countries, steady), group = group, stores = core.stores,
    later = later, defer = core.cleanups.defer, odd_headers = config.odd_headers,
}
for_pdk.builtin = {
    tries = own_tries, sessions = sessions, backend_tls = backend_tls,
    upstream = function() return upstreams:get(handed.upstream(), view:stamp()) end,
    tests_cluster = function()
        local upstream = for_pdk.builtin.upstream()
        return upstream and upstream.clusters and upstream.clusters:tested() ~= nil
    end,
    own_route = function(name, call, r, class)
        return own_route.find(for_pdk, name, call, r, class)
    end,
    authorities = config.authorities, class_suffix = class_suffix,
    session_name = connection.session_name,
    hang_detector = balancing.hang_detector,
    quota_files = own_quotas,
    cookie_mark = cookie.mark_of, cookie_is_for = cookie.is_for, cache = own_cache,
}
local own_filters = filters.new({
    place = handed.place, state = view, report = own_report, exit = ngx.exit,
    kinds = filters.load(pdk.new(for_pdk)), metatable = filter_request.metatable(for_pdk),
    unknown = own_cache and own_cache.header, odd_headers = config.odd_headers,
})

return {
    bodies = own_bodies,
    filters = own_filters,
}

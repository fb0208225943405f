--- Creates the routers, which find the route for a request from its listener, host and path. The daemon pushes each virtual host as JSON
-- into shared memory. A builder turns that JSON into Lua tables, a cache keeps them in this worker, and a router looks requests up in the
-- cache.
--
-- There are two routers, each with its own builder and cache. The default router serves requests, and saves memory by dropping the fields
-- of a route that requests do not need. The detailed router keeps all fields, for callers such as `headgate explain`.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local ngx_re = require "ngx.re"
local ssl = require "ngx.ssl"
local base = require "resty.core.base"
require "resty.core.regex" -- for pcre.lua

local balancing = require "headgate.init.parts.balancing"
local client_socket = require "headgate.ffi.client_socket"
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local listener_requests = require "headgate.listener.requests"
local listeners = require "headgate.listener.listeners"
local pcre = require "headgate.ffi.pcre"
local previous_load = require "headgate.route.previous_load"
local query = require "headgate.ffi.query"
local reasons = require "headgate.telemetry.reason"
local regex = require "headgate.ffi.regex"
local regex_time = require "headgate.route.regex_time"
local reserved = require "headgate.route.protection.reserved"
local router = require "headgate.route.router"
local gateway_hosts = require "headgate.route.matching.hosts"
local span = require "headgate.ffi.span"
local stall = require "headgate.control.stall"

local ngx = ngx
local config_dict = core.dict
local state = core.state
local variables = core.variables
local get_variable = core.get
local handover = core.handover
local is_worker_retired = core.retired
local has_host = core.has_host
local sessions = balancing.sessions

local build_host = gateway_hosts.builder({
    build_ingress_host = router.build_host,
    route = router.build_route,
    dict = config_dict, decode = cjson.decode,
})
-- with_previous_version matters only after a reload, while an old worker still serves its open connections. An updated host may need a
-- location that only the new nginx.conf has. So the old worker also keeps each host's previous version, and falls back to it.
local hosts = state:kind("host", previous_load.with_previous_version(build_host, is_worker_retired))

local read_query = query.reader({ get_request = base.get_request, nginx = ffi.C })
ngx_re.opt("jit_stack_size", pcre.STACK_BYTES)
local regex_budget = regex_time.new({
    new_engine = function(may_continue) return pcre.new({ nginx = ffi.C, should_continue = may_continue }) end,
    data_of = span.data_of,
    request_key = handover.place,
    clocks = stall.CLOCKS,
})
local re = regex.new(regex_budget.run)

--- Like re.find, but responds with 503 if the regex engine fails. Rewrites use it, because without the capture groups the backend would
-- receive the wrong path. The unused fourth argument only keeps the signature of ngx.re.find.
local function find_or_respond_503(subject, pattern, options, _, capture_group)
    local from, to, err = re.find(subject, pattern, options, nil, capture_group)
    if err then
        return reasons.exit(ngx, ngx.HTTP_SERVICE_UNAVAILABLE, "regex-failed")
    end
    return from, to
end

local function new_router(host_cache)
    return router.new({
        hosts = host_cache, re_find = re.find, re_match = re.match, sessions = sessions,
        get = get_variable, args = read_query, random = balancing.logins.random,
    })
end

local default_router = new_router(hosts)

local gateway_listeners = listeners.new({
    state = state, has_host = has_host, config = config, parse = ssl.parse_pem_cert,
})

-- Wrap a router so that it takes the request's Gateway listener and the dashboard's reserved hostname into account.
--
-- This file does not wrap default_router, because some code uses that router during the TLS handshake, before there is a request.
-- init/phases/route.lua calls this function to get a wrapped version for requests.
local function make_listener_aware(inner_router, skip_client_certificates)
    local listener_router = listener_requests.router({
        listeners = gateway_listeners, router = inner_router, get = get_variable, get_integer = variables.get_integer,
        connection = connection, destination = client_socket.destination, skip_client_certificates = skip_client_certificates,
    })
    return reserved.router(listener_router, config.reserved, get_variable)
end

local build_detailed_host = gateway_hosts.builder({
    build_ingress_host = router.build_whole_host, route = router.build_whole_route, for_explain = true,
    dict = config_dict, decode = cjson.decode,
})
local detailed_hosts = state:kind("host", build_detailed_host)
-- This router only describes requests and never admits one, so it need not check client certificates.
local skip_client_certificates = true
local detailed_router = make_listener_aware(new_router(detailed_hosts), skip_client_certificates)

return {
    hosts = hosts,
    regex_time = regex_budget,
    re = re,
    find_or_respond_503 = find_or_respond_503,
    router = default_router,
    listeners = gateway_listeners,
    make_listener_aware = make_listener_aware,
    current_port = listener_requests.current_port({
        listeners = gateway_listeners, get = get_variable, get_integer = variables.get_integer,
    }),
    detailed_router = detailed_router,
}

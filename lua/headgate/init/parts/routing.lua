--- Creates the routers, which find the route for a request from its listener, host and path.
-- This file only wires modules together. The daemon pushes each virtual host as JSON into shared memory. A builder turns that JSON
-- into Lua tables, a cache keeps them in this worker, and a router looks requests up in the cache.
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
local rule_hosts = require "headgate.route.matching.hosts"
local span = require "headgate.ffi.span"
local stall = require "headgate.control.stall"

local ngx = ngx
local dict = core.dict
local state = core.state -- the configuration that the daemon has pushed
local variables = core.variables
local get_variable = core.get
local handover = core.handover -- passes values between the phases of a request
local retired = core.retired -- returns true once a reload has replaced this worker
local has_host = core.has_host
local sessions = balancing.sessions -- picks the backend of a sticky session

-- rule_hosts builds the hosts of Gateway API routes itself, and leaves those of Ingresses to build_ingress_host.
local build_host = rule_hosts.builder({
    build_ingress_host = router.build_host, route = router.build_route, dict = dict, decode = cjson.decode,
})
-- state:kind returns this worker's cache of one kind of pushed object. A retired worker also keeps each host's previous version,
-- because the new version may need an nginx location that this worker lacks.
local hosts = state:kind("host", previous_load.with_previous_version(build_host, retired))

local read_query = query.reader({ get_request = base.get_request, nginx = ffi.C })
ngx_re.opt("jit_stack_size", pcre.STACK_BYTES)
-- All regexes of routes run through this timer, which limits the CPU time that they may take for one request.
local regex_timer = regex_time.new({
    pcre = function(may_continue) return pcre.new({ nginx = ffi.C, should_continue = may_continue }) end,
    data = span.data_of, -- returns a pointer to the bytes of the text to match
    place = handover.place, -- returns a key that identifies the current request
    clocks = stall.CLOCKS, -- wall time and CPU time
})
local re = regex.new(regex_timer.run)

--- Like re.find, but responds with 503 if the regex engine fails. Rewrites use it, because without
-- the capture groups the backend would receive the wrong path.
local function find_or_refuse(subject, pattern, options, _, capture_group)
    local from, to, err = re.find(subject, pattern, options, nil, capture_group)
    if err then
        return reasons.exit(ngx, ngx.HTTP_SERVICE_UNAVAILABLE, "regex-failed")
    end
    return from, to
end

local function new_router(host_cache)
    return router.new({
        hosts = host_cache, re_find = re.find, re_match = re.match, sessions = sessions,
        get = get_variable, args = read_query, random = math.random,
    })
end

local default_router = new_router(hosts)

local listener_table = listeners.new({
    state = state, has_host = has_host, config = config, parse = ssl.parse_pem_cert,
})

-- Wrap a router so that it takes the request's Gateway listener and the dashboard's reserved hostname into account.
-- `unverified` skips the check of client certificates. It is only for routers that describe requests instead of serving them.
local function by_listener(inner_router, unverified)
    local listener_router = listener_requests.router({
        listeners = listener_table, router = inner_router, get = get_variable, get_integer = variables.get_integer,
        connection = connection, destination = client_socket.destination, unverified = unverified,
    })
    return reserved.router(listener_router, config.reserved, get_variable)
end

-- The default router drops the fields of a route that requests do not need. The "whole" router keeps all of them, for callers such as
-- `headgate explain`.
local build_whole_host = rule_hosts.builder({
    build_ingress_host = router.build_whole_host, route = router.build_whole_route, for_explain = true,
    dict = dict, decode = cjson.decode,
})
local whole_hosts = state:kind("host", build_whole_host)
local skip_client_certificates = true
local whole_router = by_listener(new_router(whole_hosts), skip_client_certificates)

return {
    hosts = hosts,
    regex_time = regex_timer,
    re = re,
    find_or_refuse = find_or_refuse,
    router = default_router,
    listeners = listener_table,
    by_listener = by_listener,
    current_port = listener_requests.current_port({
        listeners = listener_table, get = get_variable, get_integer = variables.get_integer,
    }),
    whole_router = whole_router,
}

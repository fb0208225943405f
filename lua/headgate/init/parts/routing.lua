--- Creates the routers, which find the route for a request from its listener, host and path.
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
local view = core.state
local variables = core.variables
local get = core.get
local handed = core.handover
local retired = core.retired
local has_host = core.has_host
local sessions = balancing.sessions

local hosts = view:kind("host", previous_load.keeping(rule_hosts.builder({
    other = router.build_host, route = router.build_route, dict = dict, decode = cjson.decode,
}), retired))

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
        return reasons.exit(ngx, ngx.HTTP_SERVICE_UNAVAILABLE, "regex-failed")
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

return {
    hosts = hosts,
    regex_time = regex_runs,
    re = re,
    find_or_refuse = find_or_refuse,
    router = own_router,
    listeners = own_listeners,
    by_listener = by_listener,
    current_port = listener_requests.current_port({
        listeners = own_listeners, get = get, whole = variables.whole,
    }),
    whole_router = whole_router,
}

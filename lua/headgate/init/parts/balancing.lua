--- Creates the objects that send a request to a backend: upstreams and the runtime state of their
-- endpoints, sticky sessions, retries and the response cache.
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
local config = require "headgate.init.config"
local connection = require "headgate.ffi.connection"
local core = require "headgate.init.parts.core"
local peers = require "headgate.upstream.peers"
local route_sessions = require "headgate.upstream.affinity.sessions"
local span = require "headgate.ffi.span"
local spare_try = require "headgate.upstream.spare_try"
local tries = require "headgate.upstream.policy.tries"

local ngx = ngx
local steady = core.now
local own_counters = core.counters
local view = core.state
local variables = core.variables
local get = core.get
local handed = core.handover
local group = core.group

local own_peers = peers.new({
    dict = ngx.shared.headgate_peers, counters = own_counters, now = steady, random = math.random,
    semaphore = semaphore, log = function(...) ngx.log(ngx.NOTICE, ...) end,
})

--- ngx.crc32_long for a text (span.lua).
local function crc32(text)
    local sum = ffi.C.ngx_http_lua_ffi_crc32_long(span.data(text), #text)
    return sum
end

local upstreams = view:kind("upstream", balancer.builder({
    crc32 = crc32, get = get, random = math.random, now = steady, peers = own_peers, ngx = ngx,
    dict = ngx.shared.headgate_clients, group = group,
}))

local sessions = route_sessions.new({ ngx = ngx, get = get, state = view, upstreams = upstreams })
local backend_tls = view:kind("setting", backend_context.builder(ssl))
local own_tries = tries.new({
    ngx = ngx, get = get, get_request = base.get_request, place = handed.place, state = view,
    tls = backend_tls, sessions = sessions, now = steady, random = math.random,
    closed = connection.closed,
})

local own_cache = config.cache_folder and cached.new({
    ngx = ngx, get = get, set = variables.set, handover = handed, peers = own_peers,
    tries = own_tries, space = config.cache_space,
    free = function() return bodies.free(config.cache_folder) end,
})

local spare = spare_try.new({
    path = config.retry_socket, api = ngx_balancer, tcp = ngx.socket.tcp, now = steady,
    exiting = ngx.worker.exiting, log = function(...) ngx.log(ngx.NOTICE, ...) end,
})

return {
    peers = own_peers,
    upstreams = upstreams,
    sessions = sessions,
    backend_tls = backend_tls,
    tries = own_tries,
    cache = own_cache,
    spare_try = spare,
}

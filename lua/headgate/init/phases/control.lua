--- The handler of the control socket, on which the daemon pushes state and reads status.
local cjson = require "cjson.safe"
local ffi = require "ffi"
local process = require "ngx.process"

local balancing = require "headgate.init.parts.balancing"
local config = require "headgate.init.config"
local control = require "headgate.control.api"
local core = require "headgate.init.parts.core"
local resources = require "headgate.init.parts.resources"
local siblings = require "headgate.control.siblings"

local ngx = ngx
local dict = core.dict
local meta = core.meta
local steady = core.now
local pause = core.yield
local view = core.state
local get = core.get
local retired = core.retired
local group = core.group
local own_peers = balancing.peers
local upstreams = balancing.upstreams

local _M = {}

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

local function nginx_version()
    local n = ngx.config.nginx_version
    return string.format("%d.%d.%d", n / 1000000, n / 1000 % 1000, n % 1000)
end

--- content_by_lua of the control socket.
_M.control = control.new({
    ngx = ngx, dict = dict, meta = meta, config = config, encode = cjson.encode,
    decode = cjson.decode, now = steady, state = view, upstreams = upstreams, peers = own_peers,
    on_replace = balancing.on_replace, cluster_activity = balancing.cluster_activity,
    master_pid = process.get_master_pid, nginx_version = nginx_version(),
    retired = retired, yield = pause, group = group, stores = core.stores,
    traffic = ngx.shared.headgate_traffic, traces = ngx.shared.headgate_traces,
    failures = ngx.shared.headgate_failures,
    siblings = function() return siblings.new(io.open) end,
    resources = resources.report,
    exposition = {
        dict = ngx.shared.headgate_metrics, get = get, connections = connections,
        dicts = {
            { name = "state", dict = dict }, { name = "meta", dict = meta },
            { name = "peers", dict = ngx.shared.headgate_peers },
            { name = "metrics", dict = ngx.shared.headgate_metrics },
            { name = "clients", dict = ngx.shared.headgate_clients },
            { name = "logins", dict = ngx.shared.headgate_logins },
            { name = "verdicts", dict = ngx.shared.headgate_verdicts },
        },
    },
})

return _M

--- Reports how full the proxy's finite resources are, for GET /v1/resources. The daemon turns the
-- report into metrics and status lines; sync/component/resources/kinds.go lists the kinds.
local descriptors = require "headgate.ffi.descriptors"
local filter_counters = require "headgate.telemetry.filter_counters"

local _M = {}

-- A failure is reported for this long.
local RECENT_SECONDS = 60
local TICKS_PER_COUNT = 5
-- The dicts that reject new entries when they are full. For the caches, being full is normal,
-- and the daemon enlarges the dict of the pushed state by itself.
local DICTS = { "meta", "peers", "metrics", "traffic", "traces", "group" }
local OPEN_FILES, DROPPED_LINES = "open files/", "dropped log lines"

local function connections(fullest)
    if not fullest then
        return nil
    end
    local users = {}
    for _, user in ipairs(fullest.users or {}) do
        users[user.name] = user.used
    end
    return { used = fullest.used, limit = fullest.limit, refused = fullest.refused, users = users }
end

local function dicts(shared)
    local usage = {}
    for _, name in ipairs(DICTS) do
        local dict = shared["headgate_" .. name]
        if dict then
            usage[name] = { used = dict:capacity() - dict:free_space(), limit = dict:capacity() }
        end
    end
    return usage
end

local function store_shares(stores)
    local usage = {}
    for kind, share in pairs(stores:usage()) do
        usage[kind] = {
            used = share.used, limit = share.limit,
            users = share.namespace and { ["namespace " .. share.namespace] = share.used },
        }
    end
    return usage
end

--- @tparam table o ngx; meta: shared dict; stores: see shared/store.lua; bodies: see
--   route/bodies.lua, or nil; connections: see overload/usage.lua
function _M.new(o)
    local ngx = o.ngx
    local meta = o.meta
    local ticks = 0
    local self = {}

    --- Publish this worker's number of file descriptors. Every worker calls it once a second.
    -- @tparam function yield lets others run
    function self.tick(yield)
        local due = ticks % TICKS_PER_COUNT == 0
        ticks = ticks + 1
        if due and ngx.worker.id() then -- helper processes have no ID
            local open, limit = descriptors.count(yield)
            meta:safe_set(OPEN_FILES .. ngx.worker.id(), open, 0, limit) -- the flags hold the limit
        end
    end

    --- Count the lines that a log has lost.
    function self.dropped_lines(log, lines)
        filter_counters.new(ngx.shared.headgate_metrics, "log_lines_dropped_total", log)(lines)
        meta:safe_add(DROPPED_LINES, 0)
        meta:incr(DROPPED_LINES, lines)
    end

    --- A worker's descriptors belong to the users of its connections, to idle clients and to files.
    local function descriptor_users(id, usage)
        local worker = connections(o.connections.of_worker(id))
        if worker and usage.used - worker.used >= usage.limit / 4 then
            worker.users["idle connections and temporary files"] = usage.used - worker.used
        end
        return worker and worker.users
    end

    local function open_files()
        local most
        for id = 0, ngx.worker.count() - 1 do
            local open, limit = meta:get(OPEN_FILES .. id)
            if open and (not most or open > most.used) then
                most = { used = open, limit = limit, refused = open >= limit }
                most.users = descriptor_users(id, most)
            end
        end
        return most
    end

    local function upstream_without_ports()
        local at = meta:get("source port error at")
        if at and math.abs(ngx.time() - at) < RECENT_SECONDS then
            return meta:get("source port error upstream")
        end
        return nil
    end

    --- @treturn table the fields of luapush.Resources
    function self.report()
        return {
            usage = {
                connections = { ["fullest-worker"] = connections(o.connections.fullest()) },
                ["file-descriptors"] = { ["fullest-worker"] = open_files() },
                ["body-space"] = { bodySpace = o.bodies and o.bodies:usage() },
                ["shared-dict"] = dicts(ngx.shared),
                store = store_shares(o.stores),
            },
            noSourcePort = upstream_without_ports(),
            diskFull = o.bodies and o.bodies:disk_is_full(),
            droppedLogLines = meta:get(DROPPED_LINES),
        }
    end

    return self
end

return _M

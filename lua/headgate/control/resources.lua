--- Reports how full the proxy's finite resources are, for GET /v1/resources. The daemon turns the
-- report into metrics and status lines; component/resources/kinds.go lists the kinds.
-- A typical entry is { used = 900, limit = 1024, refused = false, users = { ["shop/web"] = 700 } }.
local descriptors = require "headgate.ffi.descriptors"
local filter_counters = require "headgate.telemetry.filter_counters"

local _M = {}

-- A failure is reported for this long.
local RECENT_SECONDS = 60
-- Open file descriptors are counted only on every fifth call of tick().
local TICKS_PER_COUNT = 5
local NEVER_EXPIRES = 0
-- The shared dicts to report, which reject new entries when they are full. The caches are left out, because being full is normal for
-- them. So is the dict with the routes, which the daemon enlarges by itself.
local DICTS = { "meta", "peers", "metrics", "traffic", "traces", "group" }
-- Keys in the shared dict `meta`. The worker's ID is appended to the first key.
local OPEN_FILES_PREFIX, DROPPED_LINES_KEY = "open files/", "dropped log lines"

-- Convert a worker's connection counts to the report's format. `users` maps each consumer of a resource to the amount that it uses.
-- `refused` is true if load was recently shed because the resource ran out.
local function connection_usage(worker_usage)
    if not worker_usage then
        return nil
    end
    local users = {}
    for _, user in ipairs(worker_usage.users or {}) do
        users[user.name] = user.used
    end
    return { used = worker_usage.used, limit = worker_usage.limit, refused = worker_usage.refused, users = users }
end

local function dict_usage(shared)
    local usage = {}
    for _, name in ipairs(DICTS) do
        local dict = shared["headgate_" .. name]
        if dict then
            usage[name] = { used = dict:capacity() - dict:free_space(), limit = dict:capacity() }
        end
    end
    return usage
end

-- Each Kubernetes namespace has its own share of a store. For each kind of store, report the namespace closest to its limit.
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

--- @tparam table deps
--   ngx: the nginx API
--   meta: the shared dict in which workers publish their counts
--   stores: the filters' key-value stores (shared/store.lua)
--   bodies: tracks the disk space of buffered bodies (route/bodies.lua), or nil
--   connections: the connection counts of the workers (overload/usage.lua)
function _M.new(deps)
    local ngx = deps.ngx
    local meta = deps.meta
    local ticks = 0
    local self = {}

    --- Publish this worker's number of file descriptors. Every worker calls it once a second.
    -- @tparam function yield pauses the count, so that the worker can serve requests in between
    function self.tick(yield)
        local due = ticks % TICKS_PER_COUNT == 0
        ticks = ticks + 1
        if due and ngx.worker.id() then -- helper processes have no ID
            local open, limit = descriptors.count(yield)
            -- The limit is stored in the entry's "user flags", which meta:get() returns as its second result.
            meta:safe_set(OPEN_FILES_PREFIX .. ngx.worker.id(), open, NEVER_EXPIRES, limit)
        end
    end

    --- Count the lines that a log has lost.
    function self.dropped_lines(log, lines)
        local add_to_metric = filter_counters.new(ngx.shared.headgate_metrics, "log_lines_dropped_total", log)
        add_to_metric(lines)
        meta:safe_add(DROPPED_LINES_KEY, 0)
        meta:incr(DROPPED_LINES_KEY, lines)
    end

    --- Break down a worker's file descriptors by consumer. Descriptors that belong to no counted connection get their own entry
    -- if they take at least a quarter of the limit.
    local function descriptor_users(id, usage)
        local worker = connection_usage(deps.connections.of_worker(id))
        if worker and usage.used - worker.used >= usage.limit / 4 then
            worker.users["idle connections and temporary files"] = usage.used - worker.used
        end
        return worker and worker.users
    end

    -- Return the usage of the worker that has the most open file descriptors.
    local function open_files()
        local highest
        for id = 0, ngx.worker.count() - 1 do
            local open, limit = meta:get(OPEN_FILES_PREFIX .. id)
            if open and (not highest or open > highest.used) then
                highest = { used = open, limit = limit, refused = open >= limit }
                highest.users = descriptor_users(id, highest)
            end
        end
        return highest
    end

    -- Return the upstream for which nginx recently ran out of source ports, or nil. The load balancer writes these two keys.
    local function upstream_without_ports()
        local at = meta:get("source port error at")
        if at and math.abs(ngx.time() - at) < RECENT_SECONDS then -- abs() allows for a clock that was set back
            return meta:get("source port error upstream")
        end
        return nil
    end

    --- @treturn table the response body, which the daemon decodes into the Go type luapush.Resources
    function self.report()
        return {
            usage = {
                connections = { ["fullest-worker"] = connection_usage(deps.connections.fullest()) },
                ["file-descriptors"] = { ["fullest-worker"] = open_files() },
                ["body-space"] = { bodySpace = deps.bodies and deps.bodies:usage() },
                ["shared-dict"] = dict_usage(ngx.shared),
                store = store_shares(deps.stores),
            },
            noSourcePort = upstream_without_ports(),
            diskFull = deps.bodies and deps.bodies:disk_is_full(),
            droppedLogLines = meta:get(DROPPED_LINES_KEY),
        }
    end

    return self
end

return _M

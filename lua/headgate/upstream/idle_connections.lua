--- Closes surplus keepalive connections to peers (endpoints). nginx workers cannot share connections, so with 32 workers, a host
-- could hold 32 idle connections to each peer. Of the connections that have been idle for a while, this module keeps one per peer
-- until upstreamKeepAlive.timeout, and closes the others.
local timer_scan = require "headgate.upstream.timer_scan"

local _M = {}

local TICKS_PER_SCAN = 5
-- A connection is surplus after this share of its idle timeout: 4 s of the default 60 s.
local SURPLUS_AFTER_SHARE = 1 / 15

--- Create the periodic task of a worker.
-- @tparam table deps
--   dict         a shared dict, in which the workers agree on the connection to keep
--   worker       ngx.worker
--   connections  provides list_idle, remote_address and close_idle; see ffi/proxied_requests.lua
--   sleep        ngx.sleep
-- @treturn function to be called once a second; it may yield
function _M.new(deps)
    local ticks = 0
    -- For each idle connection, by its ID: how much of its timeout was left when a scan first saw it. The ID changes whenever a
    -- request uses the connection. Each scan fills a new table, so that connections that are gone are forgotten.
    local first_ms_left = {}
    local previous_ms_left = {} -- the same, from the scan before

    --- Report whether another connection to the same peer is being kept. The first connection that any worker passes to this function is
    -- registered in the dict, and is kept. All others are surplus.
    local function is_surplus(idle)
        local key = "idle/" .. deps.connections.remote_address(idle.connection)
        -- safe_add does nothing if the key exists. The entry expires together with the connection.
        deps.dict:safe_add(key, idle.id, idle.ms_left / 1000)
        local kept_id = deps.dict:get(key)
        return kept_id ~= nil and kept_id ~= idle.id
    end

    -- Each element of the batch has the fields connection, id, and ms_left, the time until its idle timeout.
    local function close_surplus(batch)
        for _, idle in ipairs(batch) do
            -- We only know how much of the timeout is left. So take the value that a scan has first seen for this connection as its full
            -- timeout.
            local timeout = previous_ms_left[idle.id] or idle.ms_left
            first_ms_left[idle.id] = timeout
            local idle_ms = timeout - idle.ms_left
            if idle_ms >= timeout * SURPLUS_AFTER_SHARE and is_surplus(idle) then
                deps.connections.close_idle(idle.connection)
            end
        end
    end

    -- Return the next batch of at most `limit` connections. `from` is the position at which the previous batch has ended.
    local function list(from, limit)
        if not from then -- a new scan begins
            previous_ms_left = first_ms_left
            first_ms_left = {}
        end
        return deps.connections.list_idle(from, limit)
    end

    -- scan() passes the idle connections to close_surplus() in batches, and lets requests run in between.
    local scan = timer_scan.new(list, close_surplus, deps.sleep)
    return function()
        ticks = ticks + 1
        if ticks % TICKS_PER_SCAN == 0 and deps.worker.count() > 1 then -- with one worker, there is no surplus between workers
            scan()
        end
    end
end

return _M

--- Closes surplus keepalive connections to peers (endpoints). nginx workers cannot share connections, so with 32 workers, a host
-- could hold 32 idle connections to each peer. Of the connections that have been idle for a while, this module spares a few per peer
-- until upstreamKeepAlive.timeout, and closes the others.
local timer_scan = require "headgate.upstream.timer_scan"

local _M = {}

local TICKS_PER_SCAN = 5
-- A connection is surplus after this share of its idle timeout: 4 s of 60 s.
local SURPLUS_AFTER_SHARE = 1 / 15
-- The workers divide this many connections to each peer, so that a browser's six parallel requests find one in whichever worker they
-- arrive. If that leaves less than one for each, a request would rarely find one, and all workers together keep only one.
local SPARED_PER_PEER = 24

--- @treturn function to be called once a second; it may yield
function _M.new(deps)
    local ticks = 0
    -- For each idle connection, by its ID: how much of its timeout was left when a scan first saw it. The ID changes whenever a
    -- request uses the connection. Each scan fills a new table, so that connections that are gone are forgotten.
    local first_ms_left = {}
    local previous_ms_left = {}
    local spared_by_address = {} -- how many connections the current scan has spared

    local function is_surplus(idle)
        local address = deps.connections.remote_address(idle.connection)
        local share_of_worker = math.floor(SPARED_PER_PEER / deps.worker.count())
        if share_of_worker > 0 then
            spared_by_address[address] = (spared_by_address[address] or 0) + 1
            return spared_by_address[address] > share_of_worker
        end
        -- The first connection that any worker registers in the dict is kept.
        local key = "idle/" .. address
        -- The entry expires together with the connection.
        deps.dict:safe_add(key, idle.id, idle.ms_left / 1000)
        local kept_id = deps.dict:get(key)
        return kept_id ~= nil and kept_id ~= idle.id
    end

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

    local function list(from, limit)
        if not from then
            previous_ms_left = first_ms_left
            first_ms_left = {}
            spared_by_address = {}
        end
        return deps.connections.list_idle(from, limit)
    end

    local scan = timer_scan.new(list, close_surplus, deps.sleep)
    return function()
        ticks = ticks + 1
        if ticks % TICKS_PER_SCAN == 0 and deps.worker.count() > 1 then -- with one worker, there is no surplus between workers
            scan()
        end
    end
end

return _M

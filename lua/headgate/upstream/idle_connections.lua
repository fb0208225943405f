--- Closes surplus keepalive connections to peers. Workers cannot share connections, so each of 32
-- workers would keep its own to every peer. When connections have been unused for a while, the host
-- keeps one for each peer until upstreamKeepAlive.timeout, and closes the others.
local timer_scan = require "headgate.upstream.timer_scan"

local _M = {}

local TICKS_PER_SCAN = 5
-- A connection is surplus after this share of its idle timeout: 4 s of the default 60 s.
local SURPLUS_AFTER_SHARE = 1 / 15

--- @tparam table o dict: shared by the workers; worker: ngx.worker; connections: has list_idle,
--   remote_address and close_idle of ffi/proxied_requests.lua; sleep: ngx.sleep
-- @treturn function to be called once a second; it may yield
function _M.new(o)
    local ticks = 0
    -- By the ID of an idle connection: how much of its timeout was left when it was first seen.
    local first_ms_left = {}
    local previous = {} -- the same, from the scan before

    --- The first worker that asks for a peer keeps its connection.
    local function is_surplus(idle)
        local key = "idle/" .. o.connections.remote_address(idle.connection)
        o.dict:safe_add(key, idle.id, idle.ms_left / 1000)
        local kept = o.dict:get(key)
        return kept ~= nil and kept ~= idle.id
    end

    local function close_surplus(batch)
        for _, idle in ipairs(batch) do
            local timeout = previous[idle.id] or idle.ms_left
            first_ms_left[idle.id] = timeout
            if timeout - idle.ms_left >= timeout * SURPLUS_AFTER_SHARE and is_surplus(idle) then
                o.connections.close_idle(idle.connection)
            end
        end
    end

    local function list(from, limit)
        if not from then -- a new scan begins
            previous = first_ms_left
            first_ms_left = {}
        end
        return o.connections.list_idle(from, limit)
    end

    local scan = timer_scan.new(list, close_surplus, o.sleep)
    return function()
        ticks = ticks + 1
        if ticks % TICKS_PER_SCAN == 0 and o.worker.count() > 1 then
            scan()
        end
    end
end

return _M

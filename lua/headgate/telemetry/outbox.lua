--- A queue that carries telemetry from the nginx workers to the daemon, which polls it. A queue is a list in a shared dict, whose size
-- limits it. It survives nginx reloads and daemon restarts, so the list's key ends in the number of its items' format.
local buffer = require "string.buffer"

local _M = {}

local ITEMS_KEY, DROPPED_KEY = "items/1", "dropped"
-- A response of this size blocks a worker for about one millisecond.
local MAX_RESPONSE_BYTES = 512 * 1024
local BATCH_BYTES = 16 * 1024
local BATCH_SECONDS = 0.25

function _M.drop(dict)
    dict:incr(DROPPED_KEY, 1)
end

--- Create the counter of lost items before the dict can fill up. The master process calls this.
function _M.prepare(dict)
    dict:safe_add(DROPPED_KEY, 0)
end

--- @tparam[opt="items/1"] string key
function _M.put(dict, item, key)
    if not dict:rpush(key or ITEMS_KEY, item) then
        _M.drop(dict)
    end
end

--- Batch small items in the worker, to reduce writes to the shared dict. The items are concatenated, so each needs its own terminator.
-- If a worker is killed, its last batch is lost without being counted.
-- @tparam function later later(seconds, callback) starts a timer. That fails in an exiting worker, where each item is then
--   flushed at once.
-- @treturn string.buffer the buffer to write items into
-- @treturn function call it after writing each item
function _M.batch(dict, later)
    local out = buffer.new()
    local item_count = 0

    local function flush()
        if item_count == 0 then
            return
        end
        local queued = dict:rpush(ITEMS_KEY, out:get())
        if not queued then
            dict:incr(DROPPED_KEY, item_count)
        end
        item_count = 0
    end
    return out, function()
        item_count = item_count + 1
        if #out >= BATCH_BYTES then
            flush()
        elseif item_count == 1 then
            local timer_started = later(BATCH_SECONDS, flush)
            if not timer_started then
                flush()
            end
        end
    end
end

--- Create the control API handler that drains a queue. The first line of the response is "<items left> <items lost since the last call>".
-- The oldest items follow.
-- @tparam table|nil dict nil if the feature is off
-- @tparam[opt="items/1"] string key
function _M.handler(ngx, dict, key)
    key = key or ITEMS_KEY
    -- Nobody reads what old workers have queued in the previous format, so it would take up its space until nginx restarts.
    local previous_key = key:gsub("%d+$", function(format) return format - 1 end)
    return function()
        local parts = { "0 0\n" }
        local bytes = 0
        if dict then
            dict:delete(previous_key)
            repeat
                local item = dict:lpop(key)
                if item then
                    parts[#parts + 1] = item
                    bytes = bytes + #item
                end
            until not item or bytes >= MAX_RESPONSE_BYTES
            local dropped = dict:get(DROPPED_KEY) or 0
            dict:incr(DROPPED_KEY, -dropped) -- setting it to 0 would lose what other workers have counted since the line above
            parts[1] = string.format("%d %d\n", dict:llen(key) or 0, dropped)
        end
        ngx.header["Content-Type"] = "application/octet-stream"
        ngx.header["Content-Length"] = #parts[1] + bytes
        ngx.print(parts)
    end
end

return _M

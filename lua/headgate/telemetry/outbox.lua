--- A queue from the workers to the daemon, in a shared dict of its own, whose size bounds it. It
-- outlives reloads and restarts of the daemon. The keys change with the format of the items.
local buffer = require "string.buffer"

local _M = {}

local ITEMS, DROPPED = "items/1", "dropped"
-- One answer holds a worker for about a millisecond.
local ANSWER_BYTES = 512 * 1024
local BATCH_BYTES, BATCH_SECONDS = 16 * 1024, 0.25

--- Count an item that is lost.
function _M.drop(dict)
    dict:incr(DROPPED, 1)
end

--- Make the counter while there is room for it. In the master.
function _M.prepare(dict)
    dict:safe_add(DROPPED, 0)
end

function _M.put(dict, item)
    if not dict:rpush(ITEMS, item) then
        _M.drop(dict)
    end
end

--- Join small items, which mark their own ends, in the worker, to call the shared dict less
-- often. A worker that is killed loses those of its last moment uncounted.
-- @tparam function later see shared/timers.lua; it fails once the worker is told to leave
-- @treturn string.buffer where the next item is written
-- @treturn function function() to be called after each
function _M.batch(dict, later)
    local out, n = buffer.new(), 0
    local function flush()
        if n > 0 and not dict:rpush(ITEMS, out:get()) then
            dict:incr(DROPPED, n)
        end
        n = 0
    end
    return out, function()
        n = n + 1
        if #out >= BATCH_BYTES or n == 1 and not later(BATCH_SECONDS, flush) then
            flush()
        end
    end
end

--- Make a handler of the control socket. Its answer is a line with the numbers of items that are
-- left and that were lost since the last call, followed by the oldest items.
-- @tparam table|nil dict nil if the feature is off
function _M.handler(ngx, dict)
    return function()
        local parts, bytes = { "0 0\n" }, 0
        if dict then
            repeat
                local item = dict:lpop(ITEMS)
                parts[#parts + 1], bytes = item, bytes + #(item or "")
            until not item or bytes >= ANSWER_BYTES
            local dropped = dict:get(DROPPED) or 0
            dict:incr(DROPPED, -dropped)
            parts[1] = string.format("%d %d\n", dict:llen(ITEMS) or 0, dropped)
        end
        ngx.header["Content-Type"] = "application/octet-stream"
        ngx.header["Content-Length"] = #parts[1] + bytes
        ngx.print(parts)
    end
end

return _M

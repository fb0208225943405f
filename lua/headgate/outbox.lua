--- A queue from the workers to the daemon, in a shared dict of its own, whose size bounds it. It
-- outlives reloads and restarts of the daemon. The keys change with the format of the items.
local _M = {}

local ITEMS, DROPPED = "items/1", "dropped"
-- One answer holds a worker for about a millisecond.
local ANSWER_BYTES = 512 * 1024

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

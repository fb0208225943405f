--- Counts the workers that crash or are killed.
--
-- nginx reports a crash only in its error log. But it starts a replacement with the same worker ID
-- and the same load of the configuration. So each worker marks its ID as taken, and removes the
-- mark when it shuts down in order. A worker that finds the mark of its own load follows a crash.
local _M = {}

local COUNT, LAST_TIME = "worker crashes", "last worker crash"

--- Call this when a worker starts.
-- @param meta the shared dict that outlives workers and reloads
-- @tparam number worker_id see ngx.worker.id()
-- @tparam number load see init/load_number.lua
-- @tparam number now monotonic seconds
-- @treturn function call it when the worker begins an orderly shutdown
function _M.register(meta, worker_id, load, now)
    local mark = "load of worker " .. worker_id
    if meta:get(mark) == load then
        meta:safe_set(LAST_TIME, now)
        meta:safe_add(COUNT, 0)
        meta:incr(COUNT, 1)
    end
    meta:safe_set(mark, load)
    return function()
        if meta:get(mark) == load then -- after a reload, the mark belongs to a newer worker
            meta:delete(mark)
        end
    end
end

--- @treturn number|nil the crashes since nginx started, or nil if there were none
-- @treturn number|nil the milliseconds since the last one
function _M.read(meta, now)
    local count = meta:get(COUNT)
    if not count then
        return nil
    end
    return count, math.max(0, math.floor((now - (meta:get(LAST_TIME) or 0)) * 1000))
end

return _M

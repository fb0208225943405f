--- Limits the rate of requests as nginx's limit_req does with nodelay, by the generic cell rate
-- algorithm. All workers share one number for each client: the time at which its bucket is empty.
-- A request moves that time with one atomic incr, and the key expires when it is reached.
local floor, max = math.floor, math.max

local _M = {}

local MICROSECONDS = 1e6
-- A dict counts in milliseconds, and 0 would mean "never".
local LEAST_TTL = 0.001
local OVERDUE = 0.01 * MICROSECONDS

--- Make a bucket.
-- @tparam number requests allowed in a period
-- @tparam number seconds of the period
-- @tparam number burst how many more requests may come at once
function _M.bucket(requests, seconds, burst)
    -- In sixteenths, so that sums with the time are exact.
    local step = floor(16 * seconds * MICROSECONDS / requests) / 16
    return { step = step, depth = (burst + 1) * step }
end

--- Take back a request that was counted.
function _M.give_back(dict, key, bucket)
    dict:incr(key, -bucket.step)
end

--- Count a request, unless it is over the limit.
-- @tparam table dict shared; when it is full, the clients that were seen last stay
-- @tparam string key
-- @tparam table bucket of bucket()
-- @tparam number monotonic seconds
-- @treturn boolean
-- @treturn number|nil how many requests are ahead of this one in the bucket; nil if it was
--   refused in a race with another worker
function _M.take(dict, key, bucket, seconds)
    local now, step = floor(seconds * MICROSECONDS), bucket.step
    -- A flood of refused requests writes nothing, so it cannot get in the way of one that fits.
    local level = (dict:get(key) or now) - now
    if level + step > bucket.depth then
        return false, level / step
    end
    -- Keys expire by the wall clock, which may be set back. Idle time must not be saved up.
    if level < -OVERDUE then
        dict:delete(key)
    end
    local empty = dict:incr(key, step, now, step / MICROSECONDS + LEAST_TTL)
    if not empty then
        return false
    end
    if empty - now > bucket.depth then
        _M.give_back(dict, key, bucket)
        return false
    end
    dict:expire(key, max(0, empty - now) / MICROSECONDS + LEAST_TTL)
    return true, (empty - now) / step - 1
end

return _M

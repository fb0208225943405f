--- A leaky-bucket rate limiter, like nginx's limit_req with nodelay. It uses the generic cell rate algorithm (GCRA).
-- For each client, all workers share one number: the time at which the client's bucket will be empty.
-- A request advances that time with one atomic incr, and the key expires when the time is reached.
--
-- Amounts are measured in microseconds of draining time. `step` is the amount that one request adds,
-- `depth` is the bucket's capacity, and `level` is its current content. For example, 10 requests per second with a burst of 4 give a
-- step of 100,000 and a depth of 500,000. Five requests at once fill the bucket, and 0.1 s later there is room for one more.
--
-- `store` has the interface of an nginx shared dict, and `key` identifies the client.
local floor, max = math.floor, math.max

local _M = {}

local MICROSECONDS = 1e6
-- The store's TTLs have millisecond resolution, and a TTL of 0 would mean "never expire".
local MIN_TTL = 0.001
local OVERDUE = 0.01 * MICROSECONDS -- a key that outlives its empty time by more than this is reset

-- If several edge hosts share a limit, they can together overfill a bucket. A key with this suffix then holds the number of hosts.
local OVERFILLED_SUFFIX = "!"
local OVERFILLED_SECONDS = 2 -- how long that key outlives the overfill
-- A key with this suffix is a second bucket, which slows such a client down on this host.
local PACE_SUFFIX = "/"
local PACE_BURST = 0.05 * MICROSECONDS -- the burst that the second bucket allows

--- Make a bucket.
-- @tparam number requests the number of requests allowed per period
-- @tparam number seconds the length of the period
-- @tparam number burst the number of additional requests that may arrive at once
-- @tparam table|nil group pdk.group, if all edge hosts share the limit
function _M.bucket(requests, seconds, burst, group)
    -- Round to a multiple of 1/16, so that adding the step to a timestamp causes no floating-point error.
    local step = floor(16 * seconds * MICROSECONDS / requests) / 16
    return { step = step, depth = (burst + 1) * step, group = group or nil }
end

--- Refund a request that was counted.
function _M.give_back(store, key, bucket)
    store:incr(key, -bucket.step)
    if bucket.group then
        bucket.group:add_rate_usage(key, -bucket.step, bucket.depth, store.namespace) -- tells the other hosts
    end
end

--- Add `step` to a bucket, which postpones the time at which it is empty. `level` is the level before, and is negative if that time
-- has already passed.
-- @treturn number|nil the new level; nil if the store has no room
local function fill(store, key, step, level, now)
    -- Keys expire by the wall clock, so they live too long if it is set back. Reset such a key, or idle time would become extra allowance.
    if level < -OVERDUE then
        store:delete(key)
    end
    -- A missing key starts at `now`, which is an empty bucket. The last argument is the TTL of a new key.
    local empty_at = store:incr(key, step, now, step / MICROSECONDS + MIN_TTL)
    return empty_at and empty_at - now
end

local function expire_when_empty(store, key, level)
    store:expire(key, max(0, level) / MICROSECONDS + MIN_TTL)
end

-- Add one request to a bucket if it fits. Return whether it fits and, if known, how many requests are ahead of it.
local function try_take(store, key, step, depth, now)
    -- Check before writing, so that a flood of rejected requests cannot crowd out a request that is within the limit.
    local level = (store:get(key) or now) - now
    if level + step > depth then
        return false, level / step
    end
    level = fill(store, key, step, level, now)
    if not level then
        return false
    end
    -- Another worker has filled the bucket since the check above, so undo the addition.
    if level > depth then
        store:incr(key, -step)
        return false
    end
    expire_when_empty(store, key, level)
    return true, level / step - 1
end

--- Hosts learn each other's counts with a delay. If each host allowed the full rate meanwhile, a client would get large bursts with long
-- pauses in between. So after a client has overfilled its bucket, it gets at most twice this host's share of the rate
-- while the bucket is more than half full.
local function within_host_share(store, key, bucket, requests_ahead, now)
    local is_half_full = 2 * requests_ahead * bucket.step >= bucket.depth
    local hosts = is_half_full and store:get(key .. OVERFILLED_SUFFIX)
    if not hosts then
        return true
    end
    local step = bucket.step * hosts / 2 -- with 4 hosts, a request costs twice as much, so this host allows half the rate
    return (try_take(store, key .. PACE_SUFFIX, step, step + PACE_BURST, now))
end

--- Add the requests that another host has allowed. The bucket may overflow, in which case the client has to wait longer.
-- @tparam table taken step is the total amount of those requests, and depth is the bucket's capacity
-- @tparam number seconds the monotonic time
-- @tparam number hosts the number of hosts that are currently counting
function _M.charge(store, key, taken, seconds, hosts)
    local now = floor(seconds * MICROSECONDS)
    local level_before = (store:get(key) or now) - now
    local level = fill(store, key, taken.step, level_before, now)
    if not level then
        return
    end
    expire_when_empty(store, key, level)
    if level > taken.depth then
        local overfill_seconds = (level - taken.depth) / MICROSECONDS
        store:set(key .. OVERFILLED_SUFFIX, hosts, overfill_seconds + OVERFILLED_SECONDS)
    end
end

--- Count a request, unless it is over the limit.
-- @tparam table store from pdk.store("rates", namespace)
-- @tparam string key
-- @tparam table bucket the result of bucket()
-- @tparam number seconds the monotonic time
-- @treturn boolean true if the request is allowed
-- @treturn number|nil how many requests are ahead of this one in the bucket; nil if it was
--   refused in a race with another worker or host
function _M.take(store, key, bucket, seconds)
    local now = floor(seconds * MICROSECONDS)
    local fits, requests_ahead = try_take(store, key, bucket.step, bucket.depth, now)
    if fits and bucket.group then
        if not within_host_share(store, key, bucket, requests_ahead, now) then
            store:incr(key, -bucket.step)
            return false
        end
        bucket.group:add_rate_usage(key, bucket.step, bucket.depth, store.namespace) -- tells the other hosts
    end
    return fits, requests_ahead
end

return _M

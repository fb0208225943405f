--- Limits the rate of requests as nginx's limit_req does with nodelay, by the generic cell rate
-- algorithm. All workers share one number for each client: the time at which its bucket is empty.
-- A request moves that time with one atomic incr, and the key expires when it is reached.
local floor, max = math.floor, math.max

local _M = {}

local MICROSECONDS = 1e6
-- A store counts in milliseconds, and 0 would mean "never".
local LEAST_TTL = 0.001
local OVERDUE = 0.01 * MICROSECONDS
-- Suffixes of a key: how many hosts have overfilled its bucket, and the pace of this host.
local OVERFILLED, PACE = "!", "/"
local OVERFILLED_SECONDS, PACE_BURST = 2, 0.05 * MICROSECONDS

--- Make a bucket.
-- @tparam number requests allowed in a period
-- @tparam number seconds of the period
-- @tparam number burst how many more requests may come at once
-- @tparam table|nil group pdk.group, if the hosts of the group fill it together
function _M.bucket(requests, seconds, burst, group)
    -- In sixteenths, so that sums with the time are exact.
    local step = floor(16 * seconds * MICROSECONDS / requests) / 16
    return { step = step, depth = (burst + 1) * step, group = group or nil }
end

--- Take back a request that was counted.
function _M.give_back(store, key, bucket)
    store:incr(key, -bucket.step)
    if bucket.group then
        bucket.group:rate(key, -bucket.step, bucket.depth, store.namespace)
    end
end

--- Move the time at which a bucket is empty.
-- @treturn number|nil the new level; nil if the store has no room
local function fill(store, key, step, level, now)
    -- Keys expire by the wall clock, which may be set back. Idle time must not be saved up.
    if level < -OVERDUE then
        store:delete(key)
    end
    local empty = store:incr(key, step, now, step / MICROSECONDS + LEAST_TTL)
    return empty and empty - now
end

local function keep(store, key, level)
    store:expire(key, max(0, level) / MICROSECONDS + LEAST_TTL)
end

local function take(store, key, step, depth, now)
    -- A flood of refused requests writes nothing, so it cannot get in the way of one that fits.
    local level = (store:get(key) or now) - now
    if level + step > depth then
        return false, level / step
    end
    level = fill(store, key, step, level, now)
    if not level then
        return false
    end
    if level > depth then
        store:incr(key, -step)
        return false
    end
    keep(store, key, level)
    return true, level / step - 1
end

--- Hosts hear of each other late. If each gave a client the whole rate meanwhile, the group would
-- admit it in bursts with long pauses. So a client that has overfilled its bucket gets at most
-- twice this host's share, while the bucket is more than half full.
local function keeps_pace(store, key, bucket, ahead, now)
    local hosts = 2 * ahead * bucket.step >= bucket.depth and store:get(key .. OVERFILLED)
    if not hosts then
        return true
    end
    local step = bucket.step * hosts / 2
    return (take(store, key .. PACE, step, step + PACE_BURST, now))
end

--- Count what another host has admitted, also beyond the depth: the client pays that back.
-- @tparam table taken step: of all those requests; depth
-- @tparam number hosts how many are counting at present
function _M.charge(store, key, taken, seconds, hosts)
    local now = floor(seconds * MICROSECONDS)
    local level = fill(store, key, taken.step, (store:get(key) or now) - now, now)
    if not level then
        return
    end
    keep(store, key, level)
    if level > taken.depth then
        local debt = (level - taken.depth) / MICROSECONDS
        store:set(key .. OVERFILLED, hosts, debt + OVERFILLED_SECONDS)
    end
end

--- Count a request, unless it is over the limit.
-- @tparam table store from pdk.store("rates", namespace)
-- @tparam string key
-- @tparam table bucket of bucket()
-- @tparam number monotonic seconds
-- @treturn boolean
-- @treturn number|nil how many requests are ahead of this one in the bucket; nil if it was
--   refused in a race with another worker or host
function _M.take(store, key, bucket, seconds)
    local now = floor(seconds * MICROSECONDS)
    local fits, ahead = take(store, key, bucket.step, bucket.depth, now)
    if fits and bucket.group then
        if not keeps_pace(store, key, bucket, ahead, now) then
            store:incr(key, -bucket.step)
            return false
        end
        bucket.group:rate(key, bucket.step, bucket.depth, store.namespace)
    end
    return fits, ahead
end

return _M

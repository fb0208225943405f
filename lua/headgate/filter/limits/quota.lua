--- Counts requests against quotas, which are limits per calendar hour, day or month in UTC. The counts are stored in files, so they
-- survive a restart. With limit.group, the gateway hosts of a group exchange their counts and enforce the quota together.
-- For example, with 1,000 requests per day, of which the other hosts have counted 700, this host admits a client until it has counted 300.
--
-- In this file, `limit` is one limit of a policy, with the fields `requests` and `per`. `key` identifies a client's counter, and `quota`
-- is the result of current_period().
local ceil, floor = math.ceil, math.floor

local _M = {}

local HOUR, DAY = 3600, 86400
local LOG_SECONDS = 60 -- the minimum time between two error messages in the log

--- Return the end of the "hour", "day" or "month" that contains `now`. Both times are Unix seconds.
function _M.end_of(per, now)
    local length = per == "hour" and HOUR or DAY
    local ends = (floor(now / length) + 1) * length
    -- For a month, advance day by day to the first of the next month.
    while per == "month" and os.date("!*t", ends).day ~= 1 do
        ends = ends + DAY
    end
    return ends
end

--- Create the counter. `pdk` provides the proxy's services to filters.
function _M.new(pdk)
    local ngx = ngx
    local files = pdk.builtin.quota_files -- nil if the proxy has no state directory
    local group = files and pdk.group -- nil on a single host
    local next_log_time = 0
    local self = {}

    --- Return the state of a limit for the current period:
    --   file         the name of the file with the counts
    --   since, ends  when this state was computed, and when the period ends
    --   evicted()    increments the metric of evicted counts
    --   requests     how many requests this host may count for the current client; change_count() sets it
    -- @tparam string kind "addresses" or "identities". They use separate files, because an attacker with many IP addresses must not
    -- evict the counts of authenticated clients.
    local function current_period(limit, kind, now)
        -- The period is cached in the limit. Compute it again when it has ended, or when the clock was set back.
        local quota = limit[kind]
        if not quota or now >= quota.ends or now < quota.since then
            local name = assert(limit.namespace:match("^[%w-]+$"), "not a namespace") -- it becomes a file name
            quota = {
                file = name .. "." .. kind, since = now, ends = _M.end_of(limit.per, now),
                evicted = pdk.counter("quota_evictions_total", name),
            }
            limit[kind] = quota
        end
        return quota
    end

    local count_error = pdk.counter("quota_errors_total") -- a function that increments the metric

    --- While the file cannot be used, count in shared memory, on top of the `stored` count. Return the total before the change. If the
    -- memory is full too, report the quota as used up.
    local function add_in_memory(store, quota, key, change, stored, now)
        key = key .. quota.ends -- each period has its own counter
        local count = store:incr(key, change, 0, quota.ends - now + 1) -- a new counter starts at 0, and expires after the period
        if not count then
            return quota.requests
        end
        local exceeds_quota = change > 0 and stored + count > quota.requests
        if count < 0 or exceeds_quota then
            store:incr(key, -change) -- undo the change
        end
        return stored + count - change
    end

    -- Add `change` (1 or -1) to a client's count. Return the count of all hosts before the change, and the seconds until the period ends.
    local function change_count(limit, key, kind, change)
        local now = ngx.now()
        local quota = current_period(limit, kind, now)
        -- These initial values remain only if there are no files.
        local count = 0
        local err = "the proxy has no state directory"
        local evicted = false
        -- This host may use only the part of the quota that the other hosts have not used. files:add never counts past quota.requests.
        local on_other_hosts = 0
        local group_key = limit.group and group and group.quotas:key(key, quota.ends)
        if group_key then
            on_other_hosts = group.quotas:others(quota.file, group_key, quota.ends, now) or 0
        end
        quota.requests = limit.requests - on_other_hosts
        if files then
            count, err, evicted = files:add(quota, key, change, now)
        end
        if evicted then -- the file was full, and another client's count was dropped
            quota.evicted()
        end
        if err then
            count_error()
            if pdk.now() >= next_log_time then
                next_log_time = pdk.now() + LOG_SECONDS
                ngx.log(ngx.ERR, "quotas are counted in memory, and a restart forgets that: ", err)
            end
            count = add_in_memory(limit.store, quota, key, change, count, now)
        end
        -- Send this host's new count to the other hosts, unless the request was rejected and so changed nothing.
        local count_changed = change < 0 or count < quota.requests
        if group_key and count_changed then
            group:quota(quota.file, group_key, count + change, quota.ends)
        end
        return count + on_other_hosts, ceil(quota.ends - now)
    end

    -- Count a request. Return the remaining requests, or false if the quota is used up; and the seconds until the quota resets.
    function self.take(limit, key, kind)
        local used, seconds = change_count(limit, key, kind, 1)
        if used >= limit.requests then
            return false, seconds
        end
        return limit.requests - used - 1, seconds
    end

    -- Undo take, because another limit has rejected the request.
    function self.give_back(limit, key, kind)
        change_count(limit, key, kind, -1)
    end

    return self
end

return _M

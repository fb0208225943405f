--- Counts requests in the hours, days and months of the calendar, in UTC.
local ceil, floor = math.ceil, math.floor

local _M = {}

local HOUR, DAY = 3600, 86400
local LOG_SECONDS = 60

--- When the period ends that a time is in. Both are Unix seconds.
function _M.end_of(per, now)
    local length = per == "hour" and HOUR or DAY
    local ends = (floor(now / length) + 1) * length
    while per == "month" and os.date("!*t", ends).day ~= 1 do
        ends = ends + DAY
    end
    return ends
end

--- Make the counter. It has the same functions as rate.lua.
function _M.new(pdk)
    local ngx, files = ngx, pdk.builtin.quota_files
    local self, quiet_until, group = {}, 0, files and pdk.group

    --- The quota as the files want it.
    -- @tparam string of "addresses" or "identities": anybody can make up addresses, so they must
    --   not crowd identities out
    local function current(limit, of, now)
        local quota = limit[of]
        if not quota or now >= quota.ends or now < quota.since then
            local name = assert(limit.namespace:match("^[%w-]+$"), "not a namespace")
            quota = {
                file = name .. "." .. of, since = now, ends = _M.end_of(limit.per, now),
                evicted = pdk.counter("quota_evictions_total", name),
            }
            limit[of] = quota
        end
        return quota
    end

    local failed = pdk.counter("quota_errors_total")

    --- While the file fails, the quota holds by a count in memory on top of the stored one.
    local function add_in_memory(store, quota, key, change, stored, now)
        key = key .. quota.ends
        local count = store:incr(key, change, 0, quota.ends - now + 1)
        if count and (count < 0 or change > 0 and stored + count > quota.requests) then
            store:incr(key, -change)
        end
        return count and stored + count - change or quota.requests
    end

    local function add(limit, key, of, change)
        local now = ngx.now()
        local quota = current(limit, of, now)
        local count, err, evicted = 0, "the proxy has no state directory", false
        local shared = limit.group and group and group.quotas:key(key, quota.ends)
        local others = shared and group.quotas:others(quota.file, shared, quota.ends, now) or 0
        quota.requests = limit.requests - others
        if files then
            count, err, evicted = files:add(quota, key, change, now)
        end
        if evicted then
            quota.evicted()
        end
        if err then
            failed()
            if pdk.now() >= quiet_until then
                quiet_until = pdk.now() + LOG_SECONDS
                ngx.log(ngx.ERR, "quotas are counted in memory, and a restart forgets that: ", err)
            end
            count = add_in_memory(limit.store, quota, key, change, count, now)
        end
        if shared and (change < 0 or count < quota.requests) then
            group:quota(quota.file, shared, count + change, quota.ends)
        end
        return count + others, ceil(quota.ends - now)
    end

    function self.take(limit, key, of)
        local before, seconds = add(limit, key, of, 1)
        return before < limit.requests and limit.requests - before - 1, seconds
    end

    function self.give_back(limit, key, of)
        add(limit, key, of, -1)
    end

    return self
end

return _M

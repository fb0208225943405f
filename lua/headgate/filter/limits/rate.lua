--- Enforces limits per second or minute with a token bucket. For example, a limit of 60 per minute allows a burst of 60 requests, and
-- then one request per second.
local rate = require "headgate.pdk.rate" -- the arithmetic of token buckets

local ceil, floor = math.ceil, math.floor

local _M = { SECONDS = { second = 1, minute = 60 } }

-- The bucket's arithmetic has rounding errors. This tolerance keeps floor and ceil from being off by one.
local EPSILON = 1e-6

--- Return the functions take and give_back. `pdk` is the API through which filters use the proxy, such as its clock.
function _M.new(pdk)
    local self = {}

    --- Count a request of the client that `key` identifies.
    -- @tparam table limit allows `requests` requests `per` "second" or "minute". Its `store` holds the state of each client's bucket.
    -- @treturn number|false how many more requests are allowed right now; false if this request exceeds the limit
    -- @treturn number the seconds until the bucket is full again; after a rejection, until the next request is allowed
    function self.take(limit, key)
        local requests, seconds = limit.requests, _M.SECONDS[limit.per]
        if not limit.bucket then
            local burst = requests - 1 -- A burst counts the requests that may follow the first one at once.
            -- If limit.group is set, all edge hosts share the bucket. pdk.group is the service through which they do that.
            local sharing_hosts = limit.group and pdk.group
            limit.bucket = rate.bucket(requests, seconds, burst, sharing_hosts)
        end
        -- `used` is the number of tokens that were missing from the bucket before this request. It can be fractional.
        local allowed, used = rate.take(limit.store, key, limit.bucket, pdk.now())
        if not allowed then
            -- `used` is nil if the request lost a race with another worker or host. Assume an empty bucket then.
            -- `excess` is the number of tokens that must be refilled before the next request is allowed. Refilling one token takes seconds
            -- / requests, which is 1 s at 60 per minute.
            local excess = (used or requests) + 1 - requests
            return false, ceil(excess * seconds / requests - EPSILON)
        end
        local remaining = floor(requests - 1 - used + EPSILON) -- This request has taken 1 token.
        local seconds_until_full = ceil((used + 1) * seconds / requests - EPSILON)
        return remaining, seconds_until_full
    end

    -- Undo take, because another limit has rejected the request.
    function self.give_back(limit, key)
        rate.give_back(limit.store, key, limit.bucket)
    end

    return self
end

return _M

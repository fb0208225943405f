--- Counts requests per second or minute in a bucket that holds those of one period, and refills
-- evenly.
local rate = require "headgate.pdk.rate"

local ceil, floor = math.ceil, math.floor

local _M = { SECONDS = { second = 1, minute = 60 } }

-- Steps are rounded, so a request that fits exactly may seem a little ahead.
local ROUNDING = 1e-6

function _M.new(pdk)
    local self = {}

    --- Count a request.
    -- @treturn number|false how many more may follow at once; false if this one is over the limit
    -- @treturn number seconds until all may be sent again; after a refusal, until the next one may
    function self.take(limit, key)
        local requests, seconds = limit.requests, _M.SECONDS[limit.per]
        limit.bucket = limit.bucket
            or rate.bucket(requests, seconds, requests - 1, limit.group and pdk.group)
        local fits, ahead = rate.take(limit.store, key, limit.bucket, pdk.now())
        if not fits then
            local over = (ahead or requests) + 1 - requests
            return false, ceil(over * seconds / requests - ROUNDING)
        end
        return floor(requests - 1 - ahead + ROUNDING),
            ceil((ahead + 1) * seconds / requests - ROUNDING)
    end

    function self.give_back(limit, key)
        rate.give_back(limit.store, key, limit.bucket)
    end

    return self
end

return _M

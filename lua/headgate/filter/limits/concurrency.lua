--- Enforces limits on the number of concurrent requests.
local _M = {}

-- Nobody knows when one of the client's requests will end.
local RETRY_AFTER_SECONDS = 1

function _M.new(pdk)
    -- A tracker remembers only one key for each request, so each limit needs its own. The routes that have the limit keep it alive.
    local trackers = setmetatable({}, { __mode = "v" })
    local self = {}

    --- Call this when a route is built.
    function self.prepare(limit)
        limit.tracker = trackers[limit.counters] or pdk.in_flight("in flight by limit " .. limit.counters)
        trackers[limit.counters] = limit.tracker
    end

    --- @treturn boolean whether the request is allowed. If so, give_back() must follow when it ends.
    -- @treturn number the seconds after which a rejected client may try again
    function self.take(limit, key)
        return limit.tracker:enter(limit.store, key, limit.concurrent), RETRY_AFTER_SECONDS
    end

    --- This does nothing if the limit does not count the current request.
    function self.give_back(limit)
        limit.tracker:leave()
    end

    return self
end

return _M

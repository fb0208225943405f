--- Limits the number of concurrent requests of a client across all workers, like nginx's limit_conn.
--
-- A worker that is killed cannot decrement its counts. So a count is stored under the client's key plus an epoch number, which changes
-- when a worker dies with requests in flight. The remaining workers then count their open requests again in the new epoch.
--
-- The count of each client is in a `store`, which works like an nginx shared dict. In addition, each worker publishes its total in
-- `counters`. That total serves only to notice that the worker has died with requests in flight.
local _M = {}
local mt = { __index = _M }

local DEFAULT_COUNTER_NAME = "in flight"
-- A shared counter expires if nobody looks it up, so the counter for the totals is looked up again at this interval.
local RENEW_SECONDS = 60

--- Create a limiter. Call enter() when a request begins, and leave() when it ends.
-- @tparam table deps
--   counters: the counters that workers share (shared/counters.lua)
--   place: a function that returns a key that identifies the current request
--   now: returns the time in seconds
--   name: the name of the shared counter, which must be unique for each instance
function _M.new(deps)
    return setmetatable({
        counters = deps.counters, request_key = deps.place, now = deps.now, name = deps.name or DEFAULT_COUNTER_NAME,
        client_keys = {}, -- the client key of each open request of this worker, by request key
        stores = {}, -- the store in which each of these requests is counted, by request key
        count = 0,
        epoch = 0, renew_at = 0,
    }, mt)
end

local function track_request(self, store, client_key, change)
    -- Look up the shared counter in which the workers publish their totals. A new lookup may return a different counter, and this worker's
    -- total would then be left behind in the old one. So look it up only while that total is 0.
    if self.count == 0 and self.now() >= self.renew_at then
        self.totals_counter = self.counters:find_for_limit(self.name)
        self.renew_at = self.now() + RENEW_SECONDS
    end
    local request_key = self.request_key()
    self.stores[request_key] = store
    self.client_keys[request_key] = client_key
    self.count = self.count + change
    if self.totals_counter then
        self.counters:set(self.totals_counter, self.count)
    end
end

--- @treturn number|nil the new count; nil if the store has no room for another client
local function acquire(self, store, client_key)
    local store_key = client_key .. self.epoch
    local count = store:incr(store_key, 1, 0)
    if count == 1 then
        store:expire(store_key, 0) -- The store gives a count a TTL when it drops to zero. The count is in use again, so remove that TTL.
    end
    return count
end

local function release(self, store, client_key)
    local store_key = client_key .. self.epoch
    -- The count may be missing or too low: if the store was full when a new epoch began, this request could not be counted again.
    local remaining = store:incr(store_key, -1)
    if remaining and remaining < 0 then
        store:incr(store_key, 1)
    end
end

--- Count the current request, unless it is over the limit.
-- @tparam table store from pdk.store("requests", namespace)
-- @tparam string client_key identifies the client
-- @tparam number limit
-- @treturn boolean true if the request is allowed
function _M:enter(store, client_key, limit)
    self:leave() -- an internal redirect may bring a request here twice
    local epoch = self.counters:losses()
    -- A worker has died, and the old counts still include its requests. Move this worker's open requests to the keys of the new epoch.
    if epoch ~= self.epoch then
        self.epoch = epoch
        for request_key, open_client_key in pairs(self.client_keys) do
            acquire(self, self.stores[request_key], open_client_key)
        end
    end
    local in_flight = acquire(self, store, client_key)
    if not in_flight then
        return false
    elseif in_flight > limit then
        release(self, store, client_key)
        return false
    end
    track_request(self, store, client_key, 1)
    return true
end

--- Stop counting the current request. Call this when it ends.
function _M:leave()
    local client_key = self.count > 0 and self.client_keys[self.request_key()]
    if client_key then
        release(self, self.stores[self.request_key()], client_key)
        track_request(self, nil, nil, -1)
    end
end

return _M

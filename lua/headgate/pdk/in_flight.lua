--- Limits the requests that a client has in flight over all workers, as nginx's limit_conn does.
-- A worker that is killed cannot give back what it counted. So keys belong to an epoch, which ends
-- with such a death; the other workers then count their requests again under new keys.
local _M = {}
local mt = { __index = _M }

local CELL = "in flight"
-- Well within the time for which shared/counters.lua keeps a cell.
local RENEW_SECONDS = 60

--- @tparam table o counters: see shared/counters.lua; place: function() names the
--   current request; now: function() seconds; name: differs for each instance
function _M.new(o)
    return setmetatable({
        counters = o.counters, place = o.place, now = o.now,
        name = o.name or CELL, keys = {}, stores = {}, count = 0, epoch = 0, renew_at = 0,
    }, mt)
end

local function hold(self, store, key, change)
    if self.count == 0 and self.now() >= self.renew_at then
        self.cell, self.renew_at = self.counters:find(self.name), self.now() + RENEW_SECONDS
    end
    local place = self.place()
    self.stores[place] = store
    self.keys[place] = key
    self.count = self.count + change
    if self.cell then
        self.counters:set(self.cell, self.count)
    end
end

--- @treturn number|nil the new count; nil if the store has no room for another client
local function acquire(self, store, key)
    key = key .. self.epoch
    local count = store:incr(key, 1, 0)
    if count == 1 then
        store:expire(key, 0) -- the store lets counts of zero expire
    end
    return count
end

local function release(self, store, key)
    key = key .. self.epoch
    -- The count may be missing if the store was full when a new epoch began.
    if (store:incr(key, -1) or 0) < 0 then
        store:incr(key, 1)
    end
end

--- Count the current request, unless it is over the limit.
-- @tparam table store from pdk.store("requests", namespace)
-- @tparam string key
-- @tparam number most
-- @treturn boolean
function _M:enter(store, key, most)
    self:leave() -- an internal redirect may bring a request here twice
    local epoch = self.counters:losses()
    if epoch ~= self.epoch then
        self.epoch = epoch
        for place, held in pairs(self.keys) do
            acquire(self, self.stores[place], held)
        end
    end
    local n = acquire(self, store, key)
    if not n then
        return false
    elseif n > most then
        release(self, store, key)
        return false
    end
    hold(self, store, key, 1)
    return true
end

--- The current request has ended.
function _M:leave()
    local key = self.count > 0 and self.keys[self.place()]
    if key then
        release(self, self.stores[self.place()], key)
        hold(self, nil, nil, -1)
    end
end

return _M

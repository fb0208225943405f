--- Limits the requests that a client has in flight over all workers, as nginx's limit_conn does.
-- A worker that is killed cannot give back what it counted. So keys belong to an epoch, which ends
-- with such a death; the other workers then count their requests again under new keys.
local _M = {}
local mt = { __index = _M }

local CELL = "in flight"
-- Well within the time for which shared/counters.lua keeps a cell.
local RENEW_SECONDS = 60

--- @tparam table o dict: shared; counters: see shared/counters.lua; place: function() names the
--   current request; now: function() seconds; name: differs for each instance
function _M.new(o)
    return setmetatable({
        dict = o.dict, counters = o.counters, place = o.place, now = o.now,
        name = o.name or CELL, keys = {}, count = 0, epoch = 0, renew_at = 0,
    }, mt)
end

local function hold(self, key, change)
    if self.count == 0 and self.now() >= self.renew_at then
        self.cell, self.renew_at = self.counters:find(self.name), self.now() + RENEW_SECONDS
    end
    self.keys[self.place()], self.count = key, self.count + change
    if self.cell then
        self.counters:set(self.cell, self.count)
    end
end

local function release(self, key)
    key = key .. self.epoch
    -- A full dict may have dropped the count in between.
    if (self.dict:incr(key, -1) or 0) < 0 then
        self.dict:incr(key, 1)
    end
end

--- Count the current request, unless it is over the limit.
-- @tparam string key
-- @tparam number most
-- @treturn boolean
function _M:enter(key, most)
    self:leave() -- an internal redirect may bring a request here twice
    local epoch = self.counters:losses()
    if epoch ~= self.epoch then
        self.epoch = epoch
        for _, held in pairs(self.keys) do
            self.dict:incr(held .. epoch, 1, 0)
        end
    end
    local n = self.dict:incr(key .. epoch, 1, 0)
    if not n or n > most then
        release(self, key)
        return false
    end
    hold(self, key, 1)
    return true
end

--- The current request has ended.
function _M:leave()
    local key = self.count > 0 and self.keys[self.place()]
    if key then
        release(self, key)
        hold(self, nil, -1)
    end
end

return _M

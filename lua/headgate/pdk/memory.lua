--- What one worker remembers of recent checks, so that it need not ask a shared dict. It forgets
-- everything at the next push, and when it is full.
local clear = require "table.clear"

local _M = {}
local mt = { __index = _M }

-- An entry counts as its value plus ENTRY_BYTES, so there are at most 4,096.
local MAX_BYTES, ENTRY_BYTES = 1024 * 1024, 256

--- @tparam function now gives monotonic seconds
-- @tparam number|nil most bytes, in the place of MAX_BYTES
function _M.new(now, most)
    most = most or MAX_BYTES
    return setmetatable({ now = now, values = {}, ends = {}, bytes = 0, most = most }, mt)
end

--- @tparam string key of pdk.sign, never a credential
-- @tparam number stamp r.stamp
-- @return the value, or nil
function _M:get(key, stamp)
    local ends = self.ends[key]
    if ends and stamp == self.stamp and self.now() < ends then
        return self.values[key]
    end
    return nil
end

--- @tparam number stamp r.stamp when the settings that led to the value were read
-- @tparam number seconds how long the value holds
-- @tparam number bytes its size
function _M:set(key, stamp, value, seconds, bytes)
    bytes = bytes + ENTRY_BYTES
    if stamp ~= self.stamp or self.bytes + bytes > self.most then
        clear(self.values)
        clear(self.ends)
        self.stamp, self.bytes = stamp, 0
    end
    self.values[key], self.ends[key], self.bytes = value, self.now() + seconds, self.bytes + bytes
end

return _M

--- The counters that limits use when shared/counters.lua has none left. They work in the same way, with one part for each worker, but the
-- parts are entries of a shared dict. That is slower, but only a part above zero takes memory. So the size depends on the requests in
-- flight, and not on the number of pods.
local ALL_KEYS = 0

local _M = {}
local mt = { __index = _M }

local function prefix_of(slot)
    return "part/" .. slot .. "/"
end

-- This key exists if the slot's worker has ever stored a part. It saves a scan of the dict for each other worker that exits.
local function usage_key_of(slot)
    return "overflow/" .. slot
end

--- The dicts are those of shared/counters.lua.
function _M.new(dict, lossless_dict)
    return setmetatable({
        dict = dict, lossless_dict = lossless_dict,
        own_parts = {}, -- by key; they keep a limit in force within this worker even if the dict is full
        has_stored = false,
    }, mt)
end

function _M:set(key, own_slot, count)
    if count == 0 then
        self.own_parts[key] = nil
        self.dict:delete(prefix_of(own_slot) .. key)
        return
    end
    self.has_stored = self.has_stored or self.lossless_dict:safe_set(usage_key_of(own_slot), true)
    self.own_parts[key] = count
    self.dict:safe_set(prefix_of(own_slot) .. key, count)
end

function _M:part(key, slot)
    return self.dict:get(prefix_of(slot) .. key) or 0
end

function _M:sum(key, own_slot, slot_count)
    local sum = self.own_parts[key] or 0
    for slot = 0, slot_count - 1 do
        if slot ~= own_slot then
            sum = sum + self:part(key, slot)
        end
    end
    return sum
end

--- Delete the parts of a dead worker.
-- @treturn number how many it had
function _M:clear_slot(slot)
    if not self.lossless_dict:get(usage_key_of(slot)) then
        return 0
    end
    local prefix, cleared = prefix_of(slot), 0
    for _, dict_key in ipairs(self.dict:get_keys(ALL_KEYS)) do
        if dict_key:sub(1, #prefix) == prefix then
            self.dict:delete(dict_key)
            cleared = cleared + 1
        end
    end
    self.lossless_dict:delete(usage_key_of(slot))
    return cleared
end

return _M

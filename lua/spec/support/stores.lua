--- The real store (shared/store.lua) on top of imitated shared dicts.
local store = require "headgate.shared.store"

local _M = {}

--- Imitate a shared dict with flags, lifetimes and lists. As in nginx, expired entries keep their
-- memory until they are flushed.
-- @tparam function now gives seconds
-- @tparam number|nil room for how many entries
function _M.dict(now, room)
    local dict = {}
    local entries = {}
    local size = 0

    local function live(key)
        local entry = entries[key]
        return entry and (not entry.ends or entry.ends > now()) and entry or nil
    end

    function dict.get(_, key)
        local entry = live(key) or {}
        return entry.value, entry.flags
    end

    function dict:safe_set(key, value, seconds, flags)
        self:delete(key)
        if size == room then
            return false, "no memory"
        end
        size = size + 1
        entries[key] = { value = value, flags = flags }
        self:expire(key, seconds or 0)
        return true
    end

    function dict:safe_add(key, ...)
        if live(key) then
            return false, "exists"
        end
        return self:safe_set(key, ...)
    end

    function dict.incr(_, key, amount)
        local entry = live(key)
        if not entry then
            return nil, "not found"
        end
        entry.value = entry.value + amount
        return entry.value
    end

    function dict.delete(_, key)
        size = size - (entries[key] and 1 or 0)
        entries[key] = nil
    end

    function dict.expire(_, key, seconds)
        if entries[key] then
            entries[key].ends = seconds > 0 and now() + seconds
        end
    end

    function dict.ttl(_, key)
        local entry = entries[key]
        return entry and (entry.ends and entry.ends - now() or 0)
    end

    function dict:flush_expired()
        local before = size
        for key in pairs(entries) do
            if not live(key) then
                self:delete(key)
            end
        end
        return before - size
    end

    function dict.get_keys()
        local keys = {}
        for key in pairs(entries) do
            keys[#keys + 1] = live(key) and key
        end
        return keys
    end

    function dict:llen(key)
        return #(self:get(key) or {})
    end

    function dict:rpush(key, item)
        self:safe_add(key, {})
        table.insert(entries[key].value, item)
        return self:llen(key)
    end

    function dict:lpop(key)
        local item = table.remove(self:get(key) or {}, 1)
        if self:llen(key) == 0 then
            self:delete(key)
        end
        return item
    end

    return dict
end

--- @tparam table|nil o now: the clock, which stands still by default; and options of store.new
-- @treturn table the stores
-- @treturn table the counted overflows, by "kind/namespace"
function _M.new(o)
    o = o or {}
    local now = o.now or function() return 0 end
    local overflows = {}
    return store.new({
        entries = o.entries or _M.dict(now), index = o.index or _M.dict(now),
        previous = o.previous, kinds = o.kinds, wall_clock = now,
        hash = function(text) return "#" .. text end,
        lost_workers = o.lost_workers or function() return 0 end,
        overflow_counter = function(kind, namespace)
            local name = kind .. "/" .. namespace
            return function() overflows[name] = (overflows[name] or 0) + 1 end
        end,
    }), overflows
end

return _M

--- Deals the zones of the cache out to the namespaces that use it, in equal numbers. nginx bounds
-- each zone by itself, so a namespace can evict only its own entries. The workers share the list
-- of namespaces, and each computes the same deal from it.
local floor, format, gmatch = math.floor, string.format, string.gmatch

local _M = {}
local mt = { __index = _M }

--- As in gateway/nginxconf. It is a power of two, so each odd step visits all zones.
_M.COUNT = 64
local COUNT, ORDERS = _M.COUNT, _M.COUNT * _M.COUNT / 2
local NAME_LENGTHS = 32
local LIST = "all" -- the keys of URLs are longer
-- A namespace renews its place in the list each hour, and loses it after a day without requests.
local RENEWED, KEPT = 3600, 86400

--- The i-th zone in the order of preference of a number.
local function preferred(number, i)
    return (number + i * (2 * floor(number % ORDERS / COUNT) + 1)) % COUNT
end

--- Let the namespaces take turns in picking the free zone that they like best, so that most zones
-- keep their owner when one comes or goes. Those that get none share their favourite.
-- @treturn table by namespace, the set of its zones
local function deal(names, crc32)
    local sets, taken, left = {}, {}, COUNT
    for _, name in ipairs(names) do
        sets[name] = {}
    end
    for turn = 0, math.max(COUNT, #names) - 1 do
        local name = names[turn % #names + 1]
        local number, i = crc32(name), 0
        while left > 0 and taken[preferred(number, i)] do
            i = i + 1
        end
        local zone = preferred(number, i)
        sets[name][zone], taken[zone], left = true, true, left - 1
    end
    return sets
end

--- @tparam table o dict: shared; now: function() monotonic seconds; crc32: function(string)
function _M.new(o)
    return setmetatable({ dict = o.dict, now = o.now, crc32 = o.crc32, used = {}, read = -1 }, mt)
end

--- Read the list, and join it. If two workers write at once, the loser joins again a second later.
local function update(self, namespace, now)
    local text, used, names = self.dict:get(LIST) or "", {}, {}
    self.read = now
    if text == self.text and now - (self.used[namespace] or -RENEWED) < RENEWED then
        return
    end
    for name, at in gmatch(text, "(%S+)=(%d+)") do
        used[name] = now - tonumber(at) < KEPT and tonumber(at) or nil
    end
    local joins = now - (used[namespace] or -RENEWED) >= RENEWED
    used[namespace] = joins and floor(now) or used[namespace]
    for name in pairs(used) do
        names[#names + 1] = name
    end
    table.sort(names)
    if joins then
        local entries = {}
        for i, name in ipairs(names) do
            entries[i] = format("%s=%d", name, used[name])
        end
        text = table.concat(entries, " ")
        self.dict:set(LIST, text)
    end
    self.text, self.used, self.sets, self.chosen = text, used, deal(names, self.crc32), {}
end

local function choose(self, namespace, order)
    local set, i = self.sets[namespace], 0
    while not set[preferred(order, i)] do
        i = i + 1
    end
    local zone = preferred(order, i)
    self.chosen[namespace] = self.chosen[namespace] or {}
    self.chosen[namespace][order] = format("cache%02d", zone) .. ("_"):rep(zone % NAME_LENGTHS)
    return self.chosen[namespace][order]
end

--- @tparam number hash of the URL
-- @treturn string the name of its zone. It changes only if the namespace loses that zone, or gains
--   one that the URL prefers
function _M:of(namespace, hash)
    local now = self.now()
    if now - self.read >= 1 or now - (self.used[namespace] or -RENEWED) >= RENEWED then
        update(self, namespace, now)
    end
    local chosen, order = self.chosen[namespace], hash % ORDERS
    return chosen and chosen[order] or choose(self, namespace, order)
end

return _M

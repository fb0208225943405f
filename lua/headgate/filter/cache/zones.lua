--- Divides the response cache evenly among the Kubernetes namespaces that use it. The cache consists of 64 nginx zones, and nginx
-- limits the size of each zone separately, so a namespace can evict only its own entries. The workers share a list of the active
-- namespaces, and each worker computes the same assignment from that list.
local floor, format, gmatch = math.floor, string.format, string.gmatch

local _M = {}
local mt = { __index = _M }

--- The number of zones. It must match gateway/nginxconf, which declares them.
_M.COUNT = 64
-- Every namespace and every URL tries the zones in its own "preference order", which its hash selects. An order consists of a first
-- zone and an odd step. COUNT is a power of two, so any odd step visits all zones. ORDERS is the number of different orders.
-- For example, the first zone 5 and the step 3 give the order 5, 8, 11, and so on.
local COUNT = _M.COUNT
local ORDERS = COUNT * COUNT / 2
-- Zone names are padded with up to 31 underscores, exactly as in nginx.conf. For example, zone 3 is named "cache03___".
local NAME_LENGTHS = 32
-- The dict key of the list, whose entries are "NAMESPACE=TIME". It cannot collide with the keys of URLs, which are longer.
local LIST_KEY = "all"
-- A namespace renews its entry in the list every hour, and is removed after a day without requests.
local RENEW_AFTER, EXPIRE_AFTER = 3600, 86400

--- Return the i-th zone in the preference order that a hash selects.
local function preferred_zone(hash, i)
    -- The lowest 6 bits of the hash select the first zone, and the next 5 bits select one of the odd steps 1, 3, ..., 63.
    local step = 2 * floor(hash % ORDERS / COUNT) + 1
    return (hash + i * step) % COUNT
end

--- Assign the zones round-robin: each namespace takes the first free zone in its preference order. So most zones keep their owner when
-- a namespace comes or goes. If no zone is left, a namespace shares its first choice.
-- @treturn table maps each namespace to its set of zones
local function assign_zones(names, crc32)
    local sets, taken, free = {}, {}, COUNT
    for _, name in ipairs(names) do
        sets[name] = {}
    end
    -- Take enough turns to hand out every zone, and to give every namespace at least one.
    for turn = 0, math.max(COUNT, #names) - 1 do
        local name = names[turn % #names + 1]
        local hash = crc32(name)
        local i = 0
        while free > 0 and taken[preferred_zone(hash, i)] do
            i = i + 1
        end
        local zone = preferred_zone(hash, i)
        sets[name][zone] = true
        taken[zone] = true
        free = free - 1
    end
    return sets
end

--- @tparam table deps
--   dict: a dict that all workers share
--   now(): returns monotonic seconds
--   crc32(text): hashes a string
function _M.new(deps)
    -- Fields besides the dependencies. sync_namespaces updates them.
    --   used    maps each active namespace to the time of its last renewal
    --   read    when this worker last read the shared list
    --   text    the shared list as it was then
    --   sets    maps each namespace to its set of zones
    --   chosen  caches zone names by namespace and preference order
    return setmetatable({ dict = deps.dict, now = deps.now, crc32 = deps.crc32, used = {}, read = -1 }, mt)
end

--- Read the shared list, add or renew the namespace, and recompute the assignment. If two workers write at the same time, one update is
-- lost, and that worker repeats it a second later.
local function sync_namespaces(self, namespace, now)
    local text = self.dict:get(LIST_KEY) or ""
    local used, names = {}, {}
    self.read = now
    -- There is nothing to do if the list is unchanged and the namespace's entry is fresh. A namespace without an entry gets the time
    -- -RENEW_AFTER, which makes it due for renewal.
    if text == self.text and now - (self.used[namespace] or -RENEW_AFTER) < RENEW_AFTER then
        return
    end
    -- Parse the list, and drop the expired entries.
    for name, digits in gmatch(text, "(%S+)=(%d+)") do
        local renewed_at = tonumber(digits)
        if now - renewed_at < EXPIRE_AFTER then
            used[name] = renewed_at
        end
    end
    local must_renew = now - (used[namespace] or -RENEW_AFTER) >= RENEW_AFTER
    if must_renew then
        used[namespace] = floor(now)
    end
    for name in pairs(used) do
        names[#names + 1] = name
    end
    table.sort(names)
    -- Write the list back for the other workers.
    if must_renew then
        local entries = {}
        for i, name in ipairs(names) do
            entries[i] = format("%s=%d", name, used[name])
        end
        text = table.concat(entries, " ")
        self.dict:set(LIST_KEY, text)
    end
    self.text = text
    self.used = used
    self.sets = assign_zones(names, self.crc32)
    self.chosen = {}
end

-- Find the first zone in a URL's preference order that belongs to the namespace, and cache its name.
local function choose_zone(self, namespace, order)
    local set, i = self.sets[namespace], 0
    while not set[preferred_zone(order, i)] do
        i = i + 1
    end
    local zone = preferred_zone(order, i)
    self.chosen[namespace] = self.chosen[namespace] or {}
    self.chosen[namespace][order] = format("cache%02d", zone) .. ("_"):rep(zone % NAME_LENGTHS)
    return self.chosen[namespace][order]
end

--- Return the zone in which a namespace caches a URL.
-- @tparam number hash the hash of the URL
-- @treturn string the name of the URL's zone. It changes only if the namespace loses that zone, or gains a zone that comes earlier in
-- the URL's preference order.
function _M:of(namespace, hash)
    local now = self.now()
    -- Read the shared list once a second, or at once if this namespace is new or due for renewal.
    if now - self.read >= 1 or now - (self.used[namespace] or -RENEW_AFTER) >= RENEW_AFTER then
        sync_namespaces(self, namespace, now)
    end
    local order = hash % ORDERS
    local chosen = self.chosen[namespace]
    local cached_zone = chosen and chosen[order]
    return cached_zone or choose_zone(self, namespace, order)
end

return _M

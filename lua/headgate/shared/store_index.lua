--- Records which namespace owns each entry of the store (store.lua), and decides whether a
-- namespace may have more. docs/design/finite-resources.md explains the design.
-- The store is the shared dict in which filters keep their runtime state, such as the buckets of rate limits.
--
-- An "account" is the entries of one kind in one namespace, such as "rates/shop". The index is a
-- shared dict with one list for each account, and one item in that list for each entry. nginx does
-- not report when an entry expires, so the lists are swept: an item is taken from the front, and
-- goes to the back again if its entry still exists.
local increment = require "headgate.shared.tally"

local byte, char, sub = string.byte, string.char, string.sub
local floor, max, min = math.floor, math.max, math.min

local _M = {}
local mt = { __index = _M }

--- Every new entry gets a random tag below this number, in its flags and in its item. If a key
-- expires and is used again, the tag shows that the older item no longer stands for an entry.
_M.TAGS = 2 ^ 24
--- With keys up to this length, nginx allocates 128 bytes for every entry and at most 64 for every
-- item. Freed memory therefore always fits the next entry.
_M.LONGEST_KEY = 39

-- An account may hold four times as many entries as are still free. One namespace alone can use
-- 80 % of a kind, and two busy ones 44 % each.
local SHARE_OF_FREE = 4
-- Small accounts may also use a reserve beyond the capacity.
local GUARANTEED_ENTRIES = 256
local CAPACITY_WITH_RESERVE = 1.125
-- How many entries are compared to choose one for eviction.
local EVICTION_SAMPLE = 5
-- The TTL that a count of requests gets once it has dropped to zero.
local ZERO_COUNT_SECONDS = 1

--- Create an account.
-- @tparam table deps
--   entries     the shared dict with the store's values
--   index       the shared dict with the lists
--   name        the account's name, such as "rates/shop"
--   kind        an element of KINDS in store.lua, with these fields:
--                 name             such as "rates"
--                 capacity         how many entries all namespaces together may have
--                 counts_requests  true if the values count requests in progress
--   generation  function() returns a number. When the number changes, all earlier entries are obsolete.
function _M.account(deps)
    -- Under this key, the index counts the entries of this kind in all namespaces.
    deps.total_key = "total " .. deps.kind.name
    return setmetatable(deps, mt)
end

--- @treturn number how many entries the account has, including expired ones that await the sweep
-- @treturn number how many it can reach, given what the other namespaces use now
function _M:usage()
    local own = self.index:llen(self.name) or 0
    local others = max(0, (self.index:get(self.total_key) or 0) - own)
    local capacity = self.kind.capacity
    -- This solves share = SHARE_OF_FREE * (capacity - others - share).
    local share = (capacity - others) * SHARE_OF_FREE / (SHARE_OF_FREE + 1)
    local guaranteed = min(GUARANTEED_ENTRIES, capacity * CAPACITY_WITH_RESERVE - others)
    return own, floor(max(0, share, guaranteed))
end

--- Add an entry to the account. Its item consists of the tag (3 bytes), the generation (1 byte) and the key.
function _M:record(key, tag)
    local low = tag % 256
    local middle = floor(tag / 256) % 256
    local high = floor(tag / 65536)
    local item = char(low, middle, high, self.generation() % 256) .. key
    local pushed = self.index:rpush(self.name, item)
    if pushed then
        increment(self.index, self.total_key)
    end
end

local function decrement_total(self)
    self.index:incr(self.total_key, -1)
end

local function put_back(self, item)
    if not self.index:rpush(self.name, item) then
        decrement_total(self)
    end
end

--- Let a count of zero expire. Deleting it could lose a request that another worker is counting at
-- this moment. A worker that raises a count from zero cancels the expiry (pdk/in_flight.lua).
local function expire_zero_count(entries, key)
    if entries:ttl(key) == 0 then -- a TTL of 0 means that the entry never expires
        entries:expire(key, ZERO_COUNT_SECONDS)
        -- Another worker may have raised the count just before the expiry was set. Cancel the expiry in that case.
        if (entries:get(key) or 0) ~= 0 then
            entries:expire(key, 0)
        end
    end
end

--- Take the first item off the list. The caller must put it back or call decrement_total.
-- @treturn string|nil the item; nil if its entry is gone, or the list is empty
-- @treturn string|nil the key of its entry
local function take_live_item(self)
    local item = self.index:lpop(self.name)
    if not item then
        return nil
    end
    local low, middle, high, generation = byte(item, 1, 4)
    local key = sub(item, 5)
    local item_tag = low + middle * 256 + high * 65536
    local value, entry_tag = self.entries:get(key) -- the second result is the entry's flags
    -- The entry has expired, or its key now belongs to a newer entry.
    if entry_tag ~= item_tag then
        decrement_total(self)
        return nil
    end
    -- The entry still exists, but it was written in an earlier generation and is therefore obsolete.
    if generation ~= self.generation() % 256 then
        self.entries:delete(key)
        decrement_total(self)
        return nil
    end
    if value == 0 and self.kind.counts_requests then
        expire_zero_count(self.entries, key)
    end
    return item, key
end

--- Check some items, and remove those whose entries are gone.
-- @treturn number how many were removed
function _M:sweep(max_items)
    local removed = 0
    for _ = 1, min(max_items, self.index:llen(self.name) or 0) do
        local item = take_live_item(self)
        if item then
            put_back(self, item)
        else
            removed = removed + 1
        end
    end
    return removed
end

--- Make room for one entry. Of a few entries, the one that would expire first is evicted: for
-- example the emptiest bucket of a rate limit, or a count of failures rather than a long ban.
-- @treturn boolean false if an expired entry made room, so that nothing was lost
function _M:evict()
    -- `victim` is the item with the shortest TTL so far. It stays off the list, while all other items are put back.
    local victim, victim_key, shortest_ttl
    for _ = 1, min(EVICTION_SAMPLE, self.index:llen(self.name) or 0) do
        local item, key = take_live_item(self)
        if not item then
            -- This entry was already gone, which has made room. Spare the victim.
            if victim then
                put_back(self, victim)
            end
            return false
        end
        local seconds = self.entries:ttl(key) or 0
        if victim and seconds >= shortest_ttl then
            put_back(self, item)
        else
            -- This entry expires sooner, so it replaces the previous victim.
            if victim then
                put_back(self, victim)
            end
            victim = item
            victim_key = key
            shortest_ttl = seconds
        end
    end
    if victim then
        self.entries:delete(victim_key)
        decrement_total(self)
    end
    return victim ~= nil
end

return _M

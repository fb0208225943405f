--- The store holds the state that filters share between workers, such as rate limit buckets, bans,
-- circuit breakers and logouts. Filters get it from pdk.store(kind, namespace).
--
-- It is used like a shared dict. The difference is what happens when memory runs out: a shared
-- dict evicts anybody's entries, while here a namespace has a share (store_index.lua) and can only
-- displace its own. Values are numbers, booleans or strings of up to 20 bytes; only the kind
-- "texts" has room for longer ones. A key must be unique across namespaces, for example by
-- containing the name of its policy.
local store_index = require "headgate.shared.store_index"
local tally = require "headgate.shared.tally"

local LONGEST_KEY = store_index.LONGEST_KEY

local _M = {}

--- The kinds of entries. Each has its own capacity, so that a flood of wrong passwords cannot even
-- displace the logouts of the same namespace. gateway/nginxconf sizes the dicts for the sum.
--
-- when_full says what happens to a new entry of a namespace that has used up its share:
--   "evict": it replaces another entry of that namespace.
--   "refuse": it is not stored, and the filter rejects the request.
--   "reset": all entries of the namespace are dropped, and reset_at() tells the filter when.
-- inherited: release 0.3 kept these entries in the dict headgate_limits, from which they are migrated on first use.
-- counts_requests: the values count requests in progress, so they become obsolete when a worker dies.
_M.KINDS = {
    { name = "rates", capacity = 320000, when_full = "evict", inherited = true },
    { name = "requests", capacity = 160000, when_full = "refuse", counts_requests = true },
    { name = "plugins", capacity = 160000, when_full = "evict", inherited = true },
    -- An entry of this kind may fill a page of 4 KiB.
    { name = "texts", capacity = 2000, when_full = "refuse" },
    { name = "breakers", capacity = 40000, when_full = "evict", inherited = true },
    { name = "passwords", capacity = 40000, when_full = "evict" },
    { name = "logouts", capacity = 80000, when_full = "reset" },
}

local ERR_FULL = "the namespace has used up its share of the store"
-- A worker records evictable entries in batches. Most buckets of rate limits have expired by then,
-- and never cost any work in the index.
local BATCH_SIZE = 64
-- How many index items are checked for expiry whenever an entry is created. It is more than one, so that the sweep keeps up with any
-- rate of new entries.
local SWEPT_PER_NEW_ENTRY = 3
local SWEPT_PER_SECOND = 1000
local MAX_SWEEP_ROUNDS = 10
-- The maximum number of expired entries that are freed at once when the dict is out of memory.
local FLUSHED_AT_ONCE = 20000

-- A Store holds the entries of one kind in one namespace. Its main fields are:
--   registry  the Stores object (see _M.new) that opened it, with the state that is common to all stores
--   entries   the shared dict with the values
--   previous  the dict of release 0.3, if it may hold entries to migrate; otherwise false
--   evicts    whether a new entry may replace an older one, so that create() need not check for room
--   count_overflow()  counts an evicted or refused entry
--   account   the list of the store's entries in the index (store_index.lua), with these methods:
--               usage()           returns the number of entries and the namespace's limit
--               record(key, tag)  adds an entry to the list
--               sweep(n)          checks n items, drops the expired ones, and returns how many it dropped
--               evict()           frees one place, and returns true if that deleted a live entry
-- A "tag" is a random number that is stored both in an entry's dict flags and in the index. It tells an entry from an earlier entry
-- with the same key.
local Store = {}
local store_mt = { __index = Store }

local function has_room(self)
    local used, limit = self.account:usage()
    return used < limit
end

-- Add an entry to the index. If the namespace has reached its limit, evict one of its older entries first.
local function record_evictable(self, key, tag)
    local account = self.account
    local used, limit = account:usage()
    -- A namespace with a limit of 0 has no entry that a new one could replace, so create() must check for room and refuse.
    self.evicts = limit > 0
    if used < limit then
        account:sweep(SWEPT_PER_NEW_ENTRY)
    else
        local lost_live_entry = account:evict()
        if lost_live_entry then
            self.count_overflow()
        end
    end
    account:record(key, tag)
end

-- Add the batched entries to the index. An entry whose random tag no longer matches has expired or was replaced, and is skipped.
local function record_batch(registry)
    local tags, stores = registry.batch_tags, registry.batch_stores
    for key, tag in pairs(tags) do
        local _, current_tag = registry.entries:get(key)
        if current_tag == tag then
            record_evictable(stores[key], key, tag)
        end
        tags[key] = nil
        stores[key] = nil
    end
    registry.batch_size = 0
end

-- Handle a new entry for which there is no room. Returns false and an error.
local function refuse(self)
    self.count_overflow()
    if self.kind.when_full == "reset" then
        self.registry.index:safe_set(self.reset_time_key, self.registry.wall_clock())
        -- Incrementing the number of resets makes all entries of the store obsolete; see `generation` in new_store().
        tally(self.registry.index, self.resets_key)
    end
    return false, ERR_FULL
end

--- Create an entry, unless the key has one.
local function create(self, key, value, seconds)
    local registry, entries = self.registry, self.entries
    if not self.evicts then
        -- If the sweep finds an expired entry, the new entry takes its place, even if the namespace is at its limit.
        local freed = self.account:sweep(SWEPT_PER_NEW_ENTRY)
        if freed == 0 and not has_room(self) then
            return refuse(self)
        end
    end
    local tag = math.random(store_index.TAGS - 1)
    local ok, err = entries:safe_add(key, value, seconds, tag)
    -- By itself, nginx only frees expired entries that are also the least recently used.
    if err == "no memory" then
        local freed = entries:flush_expired(FLUSHED_AT_ONCE)
        if freed > 0 then
            ok, err = entries:safe_add(key, value, seconds, tag)
        end
    end
    if err == "exists" then
        return false, err
    elseif not ok then
        return refuse(self)
    end
    -- Kinds that cannot evict need an exact count, so their entries go into the index at once. Other entries join the batch.
    if self.kind.when_full ~= "evict" then
        self.account:record(key, tag)
        return true
    end
    registry.batch_tags[key] = tag
    registry.batch_stores[key] = self
    registry.batch_size = registry.batch_size + 1
    if registry.batch_size >= BATCH_SIZE then
        record_batch(registry)
    end
    return true
end

--- Move an entry that a worker of release 0.3 has written, so that an upgrade lifts no ban.
local function migrate_old_entry(self, key, short_key)
    local value = self.previous:get(key)
    local seconds = value and self.previous:ttl(key)
    if seconds and seconds > 0 then
        create(self, short_key, value, seconds)
        self.previous:delete(key)
    end
end

--- Return the key under which an entry is stored: the key itself, or its hash if it is too long. This also migrates the key's entry
-- from the dict of release 0.3. The last result is cached, because filters use the same key several times in a row.
local function storage_key(self, key)
    if #key <= LONGEST_KEY and not self.previous then
        return key
    end
    if key ~= self.last_key then
        self.last_key = key
        self.last_short_key = #key <= LONGEST_KEY and key or self.registry.hash(key)
        if self.previous then
            migrate_old_entry(self, key, self.last_short_key)
        end
    end
    return self.last_short_key
end

--- @return the value, or nil
function Store:get(key)
    local value = self.entries:get(storage_key(self, key))
    return value
end

--- Store a value unless the key has one.
-- @treturn boolean whether it was stored
-- @treturn string|nil "exists", or why there is no room
function Store:add(key, value, seconds)
    key = storage_key(self, key)
    if self.entries:get(key) ~= nil then
        return false, "exists"
    end
    return create(self, key, value, seconds)
end

--- Store a value. The results are those of add().
function Store:set(key, value, seconds)
    key = storage_key(self, key)
    local _, tag = self.entries:get(key)
    -- An existing entry keeps its tag, so that its item in the index stays valid.
    if tag then
        return self.entries:safe_set(key, value, seconds, tag)
    end
    local ok, err = create(self, key, value, seconds)
    if err == "exists" then
        -- Another worker has created the entry at the same moment. Report success, as if its write had overwritten ours.
        return true
    end
    return ok, err
end

--- Add to a number atomically. If initial is given, a missing entry starts from that value and
-- expires after the given seconds.
-- @treturn number|nil the new value
-- @treturn string|nil why there is none
function Store:incr(key, amount, initial, seconds)
    key = storage_key(self, key)
    local value, err = self.entries:incr(key, amount)
    if value or not initial or err ~= "not found" then
        return value, err
    end
    local created, create_err = create(self, key, initial + amount, seconds or 0)
    if created then
        return initial + amount
    elseif create_err == "exists" then -- another worker was faster; its entry may already have expired
        return self.entries:incr(key, amount) or initial + amount
    end
    return nil, create_err
end

--- Set the remaining lifetime of an entry. 0 means that it never expires.
function Store:expire(key, seconds)
    self.entries:expire(storage_key(self, key), seconds)
end

function Store:delete(key)
    self.entries:delete(storage_key(self, key))
end

--- @treturn number|nil the Unix time at which the entries were last dropped for lack of room
function Store:reset_at()
    local time = self.registry.index:get(self.reset_time_key)
    return time
end

local Stores = {}

--- Create the object that opens and maintains the stores of all namespaces.
-- @tparam table deps
--   entries           the shared dict with the values
--   index             the shared dict that records which namespace owns each entry
--   previous          the shared dict of release 0.3, or nil
--   hash              function(text) returns a short keyed hash
--   wall_clock        function() returns Unix seconds
--   lost_workers      function() returns a number that changes when a worker dies
--   overflow_counter  function(kind, namespace) returns a function that counts an evicted or refused entry
--   kinds             replaces KINDS in tests
function _M.new(deps)
    local has_old_entries = deps.previous and deps.previous:get_keys(1)[1]
    local self = setmetatable({
        entries = deps.entries, index = deps.index, hash = deps.hash, wall_clock = deps.wall_clock,
        lost_workers = deps.lost_workers, overflow_counter = deps.overflow_counter,
        -- Ignore the old dict if it is empty, which saves a lookup for each key.
        previous = has_old_entries and deps.previous,
        -- `opened` caches the stores by name. Its values are weak, so a store that no filter uses is collected.
        kinds = {}, opened = setmetatable({}, { __mode = "v" }),
        -- The batch of new entries that are not in the index yet: the tag and the store of each key.
        batch_tags = {}, batch_stores = {}, batch_size = 0,
    }, { __index = Stores })
    for _, kind in ipairs(deps.kinds or _M.KINDS) do
        self.kinds[kind.name] = kind
    end
    return self
end

local function new_store(registry, kind, namespace, name)
    local resets_key = "resets " .. name
    -- Return how often the store was reset for lack of room.
    local function resets()
        return kind.when_full == "reset" and registry.index:get(resets_key) or 0
    end
    return setmetatable({
        registry = registry, entries = registry.entries, kind = kind, namespace = namespace,
        evicts = kind.when_full == "evict", previous = kind.inherited and registry.previous or false,
        resets_key = resets_key, reset_time_key = "reset at " .. name,
        count_overflow = registry.overflow_counter(kind.name, namespace),
        account = store_index.account({
            entries = registry.entries, index = registry.index, name = name, kind = kind,
            -- A function whose result changes when all entries become obsolete: after a worker has died, or after a reset.
            generation = kind.counts_requests and registry.lost_workers or resets,
        }),
    }, store_mt)
end

--- Get the store of one namespace for one kind of entries.
-- @tparam string kind a name from KINDS
-- @tparam string owner a namespace, or an object in it, such as "shop/login"
function Stores:open(kind, owner)
    local namespace = owner:match("^[^/]*")
    local name = kind .. "/" .. namespace
    local store = self.opened[name]
    if not store then
        local definition = assert(self.kinds[kind], "no such kind of store")
        store = new_store(self, definition, namespace, name)
        self.opened[name] = store
    end
    return store
end

-- Return all stores that have a list in the index. The keys of these lists look like "rates/shop".
local function stores_in_use(self)
    local stores = {}
    for _, key in ipairs(self.index:get_keys(0)) do -- 0 means all keys
        local kind, namespace = key:match("^(%l+)/(.*)$")
        if self.kinds[kind] then
            stores[#stores + 1] = self:open(kind, namespace)
        end
    end
    return stores
end

--- Record this worker's new entries. Every worker calls it once a second.
function Stores:flush()
    record_batch(self)
end

--- Release the shares of namespaces whose traffic has ended. One worker calls it once a second.
function Stores:sweep()
    local stores = stores_in_use(self)
    local items = math.ceil(SWEPT_PER_SECOND / math.max(1, #stores))
    for _, store in ipairs(stores) do
        -- Keep sweeping a store while at least half of the checked items have expired.
        for _ = 1, MAX_SWEEP_ROUNDS do
            local expired = store.account:sweep(items)
            if expired < items / 2 then
                break
            end
        end
    end
end

--- Report the namespace that is closest to its limit, for each kind.
-- @treturn table by kind: used, limit, and namespace unless the kind has no entries
function Stores:usage()
    local largest = {}
    for name in pairs(self.kinds) do
        -- Start with the limit of a namespace without entries, for which the empty name stands.
        local _, limit = self:open(name, "").account:usage()
        largest[name] = { used = 0, limit = limit }
    end
    for _, store in ipairs(stores_in_use(self)) do
        local used, limit = store.account:usage()
        if used > largest[store.kind.name].used then
            largest[store.kind.name] = { used = used, limit = limit, namespace = store.namespace }
        end
    end
    return largest
end

return _M

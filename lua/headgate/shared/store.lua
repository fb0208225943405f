--- Stores hold the state that filters share between workers, such as rate limit buckets, bans, circuit breakers and logouts. There is one
-- store for each kind of entries in each Kubernetes namespace, such as "rates/shop".
--
-- A store is used like a shared dict. The difference is what happens when memory runs out. A shared dict evicts anybody's entries. A store
-- has a limit on the number of its own entries, so a flood of requests to one tenant cannot displace the entries of another.
--
-- The values of all stores are in one shared dict, `entries`. A second shared dict, the `index`, has a list for each store, with one
-- reference for each of its entries. The length of that list counts against the store's limit. nginx does not report when an entry expires.
-- So a "sweep" regularly checks some references, and drops those whose entries are gone.
--
-- Values are numbers, booleans or strings of up to 20 bytes; only the kind "texts" has room for longer ones. A key must be unique across
-- namespaces, for example by containing the name of its policy.
local store_index = require "headgate.shared.store_index"
local increment = require "headgate.shared.tally"

local LONGEST_KEY = store_index.LONGEST_KEY

local _M = {}

--- The kinds of entries. Each has its own capacity, so that a flood of wrong passwords cannot even displace the logouts of the same
-- namespace. The capacity is the number of entries in all namespaces together, and a store's "limit" is its share of that capacity.
-- gateway/nginxconf sizes the dicts for the sum of the capacities.
--
-- when_full says what happens to a new entry if its store has reached its limit:
--   "evict": it replaces another entry of that store.
--   "refuse": it is not stored, and the filter rejects the request.
--   "reset": it is not stored, and all other entries of that store are dropped too. reset_at() tells the filter when that happened.
-- counts_requests: the values count requests in progress, so they become obsolete when a worker dies.
_M.KINDS = {
    { name = "rates", capacity = 320000, when_full = "evict" },
    { name = "requests", capacity = 160000, when_full = "refuse", counts_requests = true },
    { name = "plugins", capacity = 160000, when_full = "evict" },
    -- An entry of this kind may fill a page of 4 KiB.
    { name = "texts", capacity = 2000, when_full = "refuse" },
    { name = "breakers", capacity = 40000, when_full = "evict" },
    { name = "passwords", capacity = 40000, when_full = "evict" },
    { name = "logouts", capacity = 80000, when_full = "reset" },
}

local ERR_FULL = "the namespace has used up its share of the store"
-- For the kinds with when_full = "evict", a worker adds new entries to the index in batches of this size. Most buckets of rate limits have
-- already expired when their batch is processed, so they never cost any work in the index.
local BATCH_SIZE = 64
-- This is more than one, so that the sweep keeps up with any rate of new entries.
local SWEPT_PER_NEW_ENTRY = 3
-- Registry:sweep runs once a second. Its first round checks SWEPT_PER_SECOND references, spread over all stores. A store in which it finds
-- many expired entries gets further rounds, up to MAX_SWEEP_ROUNDS in total.
local SWEPT_PER_SECOND = 1000
local MAX_SWEEP_ROUNDS = 10
-- The maximum number of expired entries that are freed at once when the dict is out of memory.
local FLUSHED_AT_ONCE = 20000

local Store = {}
local store_mt = { __index = Store }

local function has_room(store)
    local used, limit = store.account:usage()
    return used < limit
end

local function record_evictable(store, key, entry_id)
    local account = store.account
    local used, limit = account:usage()
    -- The limit drops to 0 if other namespaces have used up all capacity. Evicting then makes no room, so create() must stop relying on it.
    store.can_evict = limit > 0
    if used < limit then
        account:sweep(SWEPT_PER_NEW_ENTRY)
    else
        local lost_live_entry = account:evict()
        if lost_live_entry then
            store.count_overflow()
        end
    end
    account:record(key, entry_id)
end

-- If a key no longer has the ID from the batch, its entry has expired or was replaced, and is skipped.
local function record_batch(registry)
    local entry_ids, stores = registry.batch_entry_ids, registry.batch_stores
    for key, entry_id in pairs(entry_ids) do
        local _, current_entry_id = registry.entries:get(key)
        if current_entry_id == entry_id then
            record_evictable(stores[key], key, entry_id)
        end
        entry_ids[key] = nil
        stores[key] = nil
    end
    registry.batch_size = 0
end

local function handle_full_store(store)
    store.count_overflow()
    if store.kind.when_full == "reset" then
        store.registry.index:safe_set(store.reset_time_key, store.registry.wall_clock())
        -- Make all entries of the store obsolete at once, by counting the reset. Each reference in the index records the count at which
        -- it was written, and the sweep deletes the entries with an outdated count.
        increment(store.registry.index, store.resets_key)
    end
    return false, ERR_FULL
end

local function create(store, key, value, seconds)
    local registry, entries = store.registry, store.entries
    -- A store that can evict always accepts the entry, and makes room later, in record_evictable. Other stores need room now.
    if not store.can_evict then
        -- If the sweep finds an expired entry, the new entry takes its place, even if the store is at its limit.
        local freed = store.account:sweep(SWEPT_PER_NEW_ENTRY)
        if freed == 0 and not has_room(store) then
            return handle_full_store(store)
        end
    end
    -- A random ID tells this entry from an expired one with the same key. The ID is stored as the entry's "flags", the number that a shared
    -- dict keeps beside each value.
    local entry_id = math.random(store_index.ENTRY_ID_RANGE - 1)
    local ok, err = entries:safe_add(key, value, seconds, entry_id)
    -- The dict may be full of expired entries, because nginx looks for them only among the least recently used. Free them, and retry.
    if err == "no memory" then
        local freed = entries:flush_expired(FLUSHED_AT_ONCE)
        if freed > 0 then
            ok, err = entries:safe_add(key, value, seconds, entry_id)
        end
    end
    if err == "exists" then
        return false, err
    elseif not ok then
        return handle_full_store(store)
    end
    -- A store that refuses or resets when it is full depends on an exact count, so its entries go into the index at once. The entries of a
    -- store that evicts join the batch.
    if store.kind.when_full ~= "evict" then
        store.account:record(key, entry_id)
        return true
    end
    registry.batch_entry_ids[key] = entry_id
    registry.batch_stores[key] = store
    registry.batch_size = registry.batch_size + 1
    if registry.batch_size >= BATCH_SIZE then
        record_batch(registry)
    end
    return true
end

--- The last result is cached, because filters use the same key several times in a row.
local function storage_key(store, key)
    if #key <= LONGEST_KEY then
        return key
    end
    if key ~= store.last_key then
        store.last_key = key
        store.last_short_key = store.registry.hash(key)
    end
    return store.last_short_key
end

function Store:get(key)
    local value = self.entries:get(storage_key(self, key))
    return value
end

--- Store a value unless the key has one.
-- @treturn string|nil "exists", or why there is no room
function Store:add(key, value, seconds)
    key = storage_key(self, key)
    if self.entries:get(key) ~= nil then
        return false, "exists"
    end
    return create(self, key, value, seconds)
end

function Store:set(key, value, seconds)
    key = storage_key(self, key)
    local _, entry_id = self.entries:get(key)
    -- An existing entry keeps its ID, so that the reference in the index stays valid.
    if entry_id then
        return self.entries:safe_set(key, value, seconds, entry_id)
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
function Store:incr(key, amount, initial, seconds)
    key = storage_key(self, key)
    local value, err = self.entries:incr(key, amount)
    local must_create = not value and initial and err == "not found"
    if not must_create then
        return value, err
    end
    local created, create_err = create(self, key, initial + amount, seconds or 0)
    if created then
        return initial + amount
    elseif create_err == "exists" then
        -- Another worker has just created the entry, so add to it. If it has already expired again, act as if ours had been created.
        return self.entries:incr(key, amount) or initial + amount
    end
    return nil, create_err
end

--- 0 seconds means that the entry never expires.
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

local Registry = {}

--- @tparam table deps
--   entries           the shared dict with the values
--   index             the shared dict that records which namespace owns each entry
--   hash              function(text) returns a short keyed hash
--   wall_clock        function() returns Unix seconds
--   lost_workers      function() returns a number that changes when a worker dies
--   overflow_counter  function(kind, namespace) returns a function that counts an evicted or refused entry
--   kinds             replaces KINDS in tests
function _M.new(deps)
    local self = setmetatable({
        entries = deps.entries,
        index = deps.index,
        hash = deps.hash,
        wall_clock = deps.wall_clock,
        lost_workers = deps.lost_workers,
        overflow_counter = deps.overflow_counter,
        kinds = {},
        extensions = {},
        stores_by_name = setmetatable({}, { __mode = "v" }),
        -- The batch of new entries that are not in the index yet: the ID and the store of each key.
        batch_entry_ids = {},
        batch_stores = {},
        batch_size = 0,
    }, { __index = Registry })
    for _, kind in ipairs(deps.kinds or _M.KINDS) do
        self.kinds[kind.name] = kind
    end
    return self
end

local function new_store(registry, kind, namespace, name)
    local resets_key = "resets " .. name
    local function resets()
        return kind.when_full == "reset" and registry.index:get(resets_key) or 0
    end
    return setmetatable({
        registry = registry,
        entries = registry.entries,
        kind = kind,
        namespace = namespace,
        can_evict = kind.when_full == "evict",
        resets_key = resets_key,
        reset_time_key = "reset at " .. name,
        count_overflow = registry.overflow_counter(kind.name, namespace),
        account = store_index.account({
            entries = registry.entries, index = registry.index, name = name, kind = kind,
            -- When the result of `generation` changes, the account treats all entries as obsolete. For counts of requests in progress, that
            -- happens when a worker dies. For the other kinds, it happens when the store is reset.
            generation = kind.counts_requests and registry.lost_workers or resets,
        }),
    }, store_mt)
end

--- Call this before the first store of the kind is opened.
function Registry:extend(kind, wrap)
    self.extensions[kind] = wrap
end

--- @tparam string owner a namespace, or an object in it, such as "shop/login"
function Registry:open(kind, owner)
    local namespace = owner:match("^[^/]*")
    local name = kind .. "/" .. namespace
    local store = self.stores_by_name[name]
    if not store then
        local definition = assert(self.kinds[kind], "no such kind of store")
        store = new_store(self, definition, namespace, name)
        if self.extensions[kind] then
            store = self.extensions[kind](store)
        end
        self.stores_by_name[name] = store
    end
    return store
end

-- The keys of the stores' lists in the index look like "rates/shop".
local function stores_in_use(registry)
    local stores = {}
    for _, key in ipairs(registry.index:get_keys(0)) do
        local kind, namespace = key:match("^(%l+)/(.*)$")
        if registry.kinds[kind] then
            stores[#stores + 1] = registry:open(kind, namespace)
        end
    end
    return stores
end

--- Every worker calls this once a second.
function Registry:flush()
    record_batch(self)
end

--- Drop the references to expired entries. Creating an entry does that too, but a namespace whose traffic has ended creates none. Its
-- expired entries would then keep counting, and lower the limits of the others. One worker calls this once a second.
function Registry:sweep()
    local stores = stores_in_use(self)
    local checks_per_round = math.ceil(SWEPT_PER_SECOND / math.max(1, #stores))
    for _, store in ipairs(stores) do
        for _ = 1, MAX_SWEEP_ROUNDS do
            local expired = store.account:sweep(checks_per_round)
            if expired < checks_per_round / 2 then
                break
            end
        end
    end
end

--- @treturn table by kind: used, limit, and namespace unless the kind has no entries
function Registry:usage()
    local largest = {}
    for name in pairs(self.kinds) do
        -- If no namespace has entries, report the limit that a new namespace would get. The namespace "" stands in for it.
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

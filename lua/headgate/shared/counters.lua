--- Lock-free counters that all nginx workers share, in memory that nginx's master process maps before it forks. A read costs 1 ns,
-- compared with 26 ns in a shared dict. The memory's address is stored in a shared dict, so the counters survive reloads, and
-- old workers keep counting while they finish their requests.
--
-- A counter is the sum of one "part" per worker. A worker writes only its own part, and always as an absolute value, so the part
-- cannot drift. When a worker dies, another worker clears the dead worker's parts.
--
-- In the code, `counter` is a counter's number. find() returns the number for a string key, such as the name of an endpoint. If no worker
-- calls find() for that key for ten minutes, the counter may get another key.
--
-- The number of counters is fixed, and a limit must hold even when they are used up. So find_for_limit() may return the key itself, which
-- stands for a counter of overflow_counters.lua. Such a counter has no record.
--
-- The memory is like a matrix of parts, with a row for each counter and a column for each worker. A column is called a "slot", and each
-- worker claims one when it starts. The slots are grouped into nine "banks" of 256.
--
-- There are two memory mappings, because the first one cannot grow or change: workers of the previous release use it during an upgrade.
--
--   base mapping       a header | for each counter, the time of its last find() | bank 0
--   extension mapping  for each counter, a free-form record | banks 1 to 8
local ffi = require "ffi"

local mapping = require "headgate.shared.mapping"
local overflow_counters = require "headgate.shared.overflow_counters"

local cast, type = ffi.cast, type

local _M = {}
local mt = { __index = _M }

-- Nine banks are enough for 256 workers and eight older generations that are still draining after reloads.
local SLOTS_PER_BANK = 256
local BANKS = 9
local SLOTS = SLOTS_PER_BANK * BANKS
local COUNTERS = 32768
-- A bank is an array of 32-bit parts: first the 256 parts of counter 0, then those of counter 1, and so on.
local PARTS_PER_BANK = COUNTERS * SLOTS_PER_BANK
local RECORD_BYTES = 128
-- The dict keys under which the mappings' addresses are stored. The numbers in a key describe the memory layout, so that a release with
-- another layout does not find this mapping and misread it.
local BASE_ADDRESS_KEY, EXTENSION_ADDRESS_KEY = "page/2/256/32768", "extension/1/2048/32768"
-- The dict key for the number of counters that have been allocated, and the prefix of the entries that map a key to its counter.
-- The previous release reads these too, so the strings must not change.
local ALLOCATED_COUNT_KEY, COUNTER_KEY_PREFIX = "cells", "cell/"
-- This dict key exists while any limit uses an overflow counter.
local OVERFLOWING_KEY = "overflowing"
-- The header of the base mapping is an array of 32-bit fields, self.head, and these are their indexes. EJECTION_EVENTS, CONFIG_VERSION and
-- LOAD_NUMBER have nothing to do with counters. Other modules keep these values in the header, so that they can read them without a lock.
local EJECTION_EVENTS = 0 -- the number of events about failing endpoints
local USED_BASE_SLOTS = 1 -- how many slots of the base mapping were ever in use
local CONFIG_VERSION = 2 -- the version of the configuration that the daemon has pushed
local CLEARED_PARTS = 3 -- changes when the counts of a dead worker are cleared
local LOAD_NUMBER = 4 -- the sequence number of the active nginx.conf
local USED_EXTENSION_SLOTS = 10 -- how many slots of the extension mapping were ever in use
local HEAD_FIELDS = 16
local UINT32_RANGE = 2 ^ 32
-- A header field, a time and a part each have 4 bytes.
local BASE_BYTES = 4 * (HEAD_FIELDS + COUNTERS + PARTS_PER_BANK)
local EXTENSION_BYTES = RECORD_BYTES * COUNTERS + 4 * PARTS_PER_BANK * (BANKS - 1)
local KEY_TTL_SECONDS = 600
-- Wait this long after a key has expired before reusing its counter, because another worker may just have looked up the key.
local REUSE_DELAY_SECONDS = 60
local MAX_REUSE_CANDIDATES = 64
-- The TTL of the keys that act as locks while a worker clears a dead worker's slot or reuses an expired counter.
local LOCK_SECONDS = 10

--- Map the counters' memory. Call this in nginx's master process. Physical memory is only used once it is written: 1 KiB per counter.
-- @tparam table deps
--   dict           the shared dict for endpoint state, which maps keys to counters. It may lose entries when it is full.
--   lossless_dict  a shared dict that never loses entries. It holds the mappings' addresses, and each slot's owner as "slot/<n>" = PID.
--   now            function() returns monotonic seconds
--   random         math.random
-- @return the counters, or nil and an error message
function _M.open(deps)
    local base, err = mapping.find_or_create(deps.lossless_dict, BASE_ADDRESS_KEY, BASE_BYTES)
    if not base then
        return nil, err
    end
    local extension
    extension, err = mapping.find_or_create(deps.lossless_dict, EXTENSION_ADDRESS_KEY, EXTENSION_BYTES)
    if not extension then
        return nil, err
    end
    deps.lossless_dict:safe_add(ALLOCATED_COUNT_KEY, 0)
    local head = cast("uint32_t *", base)
    local banks = { [0] = cast("int32_t *", head + HEAD_FIELDS + COUNTERS) }
    local further_banks = cast("int32_t *", extension + RECORD_BYTES * COUNTERS)
    for bank = 1, BANKS - 1 do
        banks[bank] = further_banks + (bank - 1) * PARTS_PER_BANK
    end
    return setmetatable({
        dict = deps.dict, lossless_dict = deps.lossless_dict, now = deps.now, random = deps.random,
        head = head, banks = banks, records = extension,
        last_lookup = head + HEAD_FIELDS, -- for each counter, when any worker last called find() for its key
        slot = nil,
        overflow = overflow_counters.new(deps.dict, deps.lossless_dict),
        unpublished = {}, -- this worker's parts, by counter, while it has no slot
    }, mt)
end

--- Return a pointer to a slot's part of counter 0. Counters are SLOTS_PER_BANK parts apart within a bank, so the slot's part of any counter
-- is pointer[counter * SLOTS_PER_BANK].
local function parts_of(self, slot)
    return self.banks[math.floor(slot / SLOTS_PER_BANK)] + slot % SLOTS_PER_BANK
end

local function clear_slot(self, slot)
    local allocated_count = math.min(self.lossless_dict:get(ALLOCATED_COUNT_KEY) or 0, COUNTERS)
    local parts = parts_of(self, slot)
    for counter = 0, allocated_count - 1 do
        if parts[counter * SLOTS_PER_BANK] ~= 0 then
            parts[counter * SLOTS_PER_BANK] = 0
            self.head[CLEARED_PARTS] = self.head[CLEARED_PARTS] + 1
        end
    end
    if self.overflow:clear_slot(slot) > 0 then
        self.head[CLEARED_PARTS] = self.head[CLEARED_PARTS] + 1
    end
end

--- If several workers try at once, only one of them clears the slot and returns true.
local function try_clear_slot(self, slot, dead_pid, pid)
    local won_lock = self.lossless_dict:safe_add("slot/" .. slot .. "/" .. dead_pid, pid, LOCK_SECONDS)
    if not won_lock then
        return false
    end
    clear_slot(self, slot)
    return true
end

--- @treturn boolean false if all slots are taken. Other workers then do not see this worker's counts.
function _M:claim(pid, alive)
    self.pid = pid
    self:reap(pid, alive)
    return self:ensure_slot()
end

local function take_free_slot(self)
    for slot = 0, SLOTS - 1 do
        if self.lossless_dict:safe_add("slot/" .. slot, self.pid) then
            self.slot = slot
            self.own_parts = parts_of(self, slot)
            for counter, count in pairs(self.unpublished) do
                self:set(counter, count)
            end
            self.unpublished = {}
            return true
        end
    end
    return false
end

--- Make sum() include `slot`. sum() adds up only the slots that were ever in use, and the header has their number for each mapping.
-- @treturn boolean true if either number had to be raised
local function include_slot(self, slot)
    local in_base = math.min(slot + 1, SLOTS_PER_BANK)
    local in_extension = slot + 1 - in_base
    local raised = false
    if self.head[USED_BASE_SLOTS] < in_base then
        self.head[USED_BASE_SLOTS] = in_base
        raised = true
    end
    if self.head[USED_EXTENSION_SLOTS] < in_extension then
        self.head[USED_EXTENSION_SLOTS] = in_extension
        raised = true
    end
    return raised
end

--- Take a slot if this worker has none yet, and make sure that sums include it. Call it every
-- second, because a slot may become free.
-- @treturn boolean true if this worker has a slot
function _M:ensure_slot()
    if not self.slot then
        local has_slot = take_free_slot(self)
        if not has_slot then
            return false
        end
    end
    -- No lock protects the number of used slots, so a worker may lower it by accident. Suppose that the workers with the slots 3 and 4
    -- start together. The second one writes 5, and the first one overwrites that with 4, so sums would miss slot 4.
    --
    -- So whenever include_slot has written a number, it may have overwritten a higher one. Look for higher slots that have an owner, and
    -- repeat the call with the highest. The loop ends when include_slot has nothing more to write.
    local highest = self.slot
    while include_slot(self, highest) do
        while self.lossless_dict:get("slot/" .. (highest + 1)) do
            highest = highest + 1
        end
    end
    return true
end

--- Slots are numbered from 0.
function _M:slots()
    return self.head[USED_BASE_SLOTS] + self.head[USED_EXTENSION_SLOTS]
end

function _M:reap(pid, alive)
    for slot = 0, math.max(self:slots(), SLOTS_PER_BANK) - 1 do
        local owner_pid = self.lossless_dict:get("slot/" .. slot)
        -- A slot is abandoned if its owner is not running. It is also abandoned if it has this worker's PID but is not this worker's
        -- slot: the kernel has then reused the PID of a dead worker.
        local pid_was_reused = owner_pid == pid and self.slot ~= slot
        local abandoned = owner_pid and (pid_was_reused or not alive(owner_pid))
        if abandoned then
            local cleared = try_clear_slot(self, slot, owner_pid, pid)
            if cleared then
                self.lossless_dict:delete("slot/" .. slot)
            end
        end
    end
end

function _M:set(counter, count)
    if type(counter) == "string" then
        self.overflow:set(counter, self.slot, count)
    elseif self.slot then
        self.own_parts[counter * SLOTS_PER_BANK] = count
    else
        self.unpublished[counter] = count
    end
end

function _M:part(counter, slot)
    if type(counter) == "string" then
        return self.overflow:part(counter, slot)
    end
    return parts_of(self, slot)[counter * SLOTS_PER_BANK]
end

local function sum_of_bank(bank, counter, slots)
    local from = counter * SLOTS_PER_BANK
    local sum = 0
    for i = from, from + slots - 1 do
        sum = sum + bank[i]
    end
    return sum
end

function _M:sum(counter)
    if type(counter) == "string" then
        return self.overflow:sum(counter, self.slot, self:slots())
    end
    local sum = sum_of_bank(self.banks[0], counter, self.head[USED_BASE_SLOTS])
    local extension_slots = self.head[USED_EXTENSION_SLOTS] -- the used slots of banks 1 to 8 that have not been added yet
    for bank = 1, math.ceil(extension_slots / SLOTS_PER_BANK) do
        sum = sum + sum_of_bank(self.banks[bank], counter, math.min(extension_slots, SLOTS_PER_BANK))
        extension_slots = extension_slots - SLOTS_PER_BANK
    end
    -- A worker without a slot has no part in shared memory, so it adds its own count here.
    if not self.slot then
        sum = sum + (self.unpublished[counter] or 0)
    end
    return sum
end

--- The record of a counter: 128 bytes, zero at first, that any worker may read and write. No lock
-- protects them, so they only suit estimates.
function _M:record(counter)
    return self.records + counter * RECORD_BYTES
end

--- A memory barrier: makes this worker's writes visible before it reads those of other workers. Without it, two workers that
-- increment at the same time may each miss the other's write. Taking the lock of a shared dict is the only barrier available in Lua.
function _M:fence()
    return self.lossless_dict:get(ALLOCATED_COUNT_KEY) -- any key would do; get() takes the dict's lock
end

local function allocate_counter(self, now)
    local allocated = self.lossless_dict:get(ALLOCATED_COUNT_KEY) or 0
    if allocated < COUNTERS then
        allocated = self.lossless_dict:incr(ALLOCATED_COUNT_KEY, 1)
        if allocated and allocated <= COUNTERS then -- another worker may have taken the last counter
            return allocated - 1
        end
    end
    local start = self.random(COUNTERS)
    for i = 0, MAX_REUSE_CANDIDATES - 1 do
        local counter = (start + i) % COUNTERS
        local reusable_after = self.last_lookup[counter] + KEY_TTL_SECONDS + REUSE_DELAY_SECONDS
        local expired = reusable_after < now
        if expired and self:sum(counter) == 0 then
            local won_lock = self.dict:safe_add("taken/" .. counter, true, LOCK_SECONDS)
            if won_lock then
                ffi.fill(self:record(counter), RECORD_BYTES)
                return counter
            end
        end
    end
end

function _M:exists(key)
    return self.dict:get(COUNTER_KEY_PREFIX .. key) ~= nil
end

--- Find the counter of a key, or give it one. Call it again within ten minutes to keep it.
-- @treturn number|nil nil when no counter is free, or when the key has no counter yet and this worker has no slot
function _M:find(key)
    local dict_key = COUNTER_KEY_PREFIX .. key
    local now = math.floor(self.now())
    local counter = self.dict:get(dict_key)
    if counter then
        self.last_lookup[counter] = now
        self.dict:expire(dict_key, KEY_TTL_SECONDS)
        return counter
    end
    if not self.slot then
        return nil
    end
    counter = allocate_counter(self, now)
    if not counter then
        return nil
    end
    self.last_lookup[counter] = now
    if self.dict:safe_add(dict_key, counter, KEY_TTL_SECONDS) then
        return counter
    end
    -- Another worker was faster, or the dict is full. Mark the unused counter as expired, so that it can be reused.
    self.last_lookup[counter] = 0
    return self.dict:get(dict_key)
end

--- Like find(), but it also succeeds when no counter is free.
-- @treturn number|string|nil nil only if this worker has no slot
function _M:find_for_limit(key)
    -- Once limits overflow, none takes a counter that becomes free. Other workers may be using the overflow counter of the same key, and
    -- would not see its counts.
    local must_overflow = self.lossless_dict:get(OVERFLOWING_KEY) and not self:exists(key)
    local counter = not must_overflow and self:find(key) or nil
    if counter or not self.slot then
        return counter
    end
    self.lossless_dict:safe_set(OVERFLOWING_KEY, true, KEY_TTL_SECONDS)
    return key
end

--- Return a number that changes when the non-zero counts of a dead worker are cleared.
function _M:losses()
    return self.head[CLEARED_PARTS]
end

function _M:events()
    return self.head[EJECTION_EVENTS]
end

function _M:set_events(n)
    self.head[EJECTION_EVENTS] = n
end

function _M:load()
    return self.head[LOAD_NUMBER]
end

function _M:set_load(number)
    self.head[LOAD_NUMBER] = math.max(self.head[LOAD_NUMBER], number)
end

function _M:stamp()
    return self.head[CONFIG_VERSION]
end

function _M:set_stamp(n)
    self.head[CONFIG_VERSION] = n % UINT32_RANGE
end

return _M

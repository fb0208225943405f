--- Counters that all workers share, in memory that the master maps before it forks. A read costs 1
-- ns, against 26 ns in a shared dict. A dict holds the address, so the memory survives reloads, and
-- old workers keep counting while they finish their requests.
--
-- A counter has one part for each worker. Only that worker writes it, and always as an absolute
-- value, so it cannot drift. Other workers clear the parts of one that died. A counter belongs to a
-- key, and goes to another key if nobody renews it for ten minutes.
--
-- There are two mappings. The base page has the first 256 workers; its layout must not change,
-- because workers of older releases use it during an upgrade. The extension page has the further
-- workers, and one free-form record for each counter.
local ffi = require "ffi"

local C, cast, tonumber = ffi.C, ffi.cast, tonumber

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
void *mmap(void *addr, size_t length, int prot, int flags, int fd, long offset);
]])

-- sys/mman.h of Linux.
local PROT_READ_WRITE, MAP_SHARED_ANONYMOUS_NORESERVE = 3, 0x4021
-- Each running worker has a slot. Slots come in banks, of which the first is in the base page.
-- Nine banks hold nine generations of 256 workers.
local BANK_SLOTS, BANKS = 256, 9
local SLOTS = BANK_SLOTS * BANKS
local COUNTERS = 32768
local BANK_SIZE = COUNTERS * BANK_SLOTS
local RECORD_BYTES = 128
-- The keys name the layouts: workers with other Lua files may have other ones.
local BASE_PAGE, EXTENSION_PAGE = "page/2/256/32768", "extension/1/2048/32768"
-- The 32-bit fields at the start of the base page.
local EVENTS, USED_SLOTS, STAMP, LOSSES, LOAD = 0, 1, 2, 3, 4
local USED_EXTENSION_SLOTS = 10
local HEAD_FIELDS = 16
local UINT32_RANGE = 2 ^ 32
local BASE_BYTES = 4 * (HEAD_FIELDS + COUNTERS + BANK_SIZE)
local EXTENSION_BYTES = RECORD_BYTES * COUNTERS + 4 * BANK_SIZE * (BANKS - 1)
local KEEP_SECONDS = 600
-- A counter is reused later than its key expires, because another worker may just have read that.
local REST_SECONDS = 60
local PROBES = 64
local TAKE_OVER_SECONDS = 10

--- Find a page that an earlier load of the configuration has mapped, or map it.
local function map(home, key, bytes)
    local address = home:get(key)
    if not address then
        local page = C.mmap(nil, bytes, PROT_READ_WRITE, MAP_SHARED_ANONYMOUS_NORESERVE, -1, 0)
        address = tonumber(cast("intptr_t", page))
        if address == -1 then
            return nil, "mmap of " .. bytes .. " bytes: errno " .. ffi.errno()
        end
        local ok, err = home:safe_set(key, address)
        if not ok then
            return nil, err
        end
    end
    return cast("char *", cast("intptr_t", address))
end

--- Open the page, in the master. Pages of memory are only used as they are written: 1 KiB a
-- counter.
-- @tparam table o dict: shared dict of the peers, which may become full, and then forgets; home:
--   one that does not, for the address of the page and who has which slot; now: function()
--   monotonic seconds; random: as math.random
-- @treturn[1] table
-- @treturn[2] nil
-- @treturn[2] string error
function _M.open(o)
    local base, err = map(o.home, BASE_PAGE, BASE_BYTES)
    if not base then
        return nil, err
    end
    local extension
    extension, err = map(o.home, EXTENSION_PAGE, EXTENSION_BYTES)
    if not extension then
        return nil, err
    end
    -- The keys "cells" and "cell/…" are shared with workers of older releases.
    o.home:safe_add("cells", 0)
    local head = cast("uint32_t *", base)
    local banks = { [0] = cast("int32_t *", head + HEAD_FIELDS + COUNTERS) }
    local further_banks = cast("int32_t *", extension + RECORD_BYTES * COUNTERS)
    for bank = 1, BANKS - 1 do
        banks[bank] = further_banks + (bank - 1) * BANK_SIZE
    end
    return setmetatable({
        dict = o.dict, home = o.home, now = o.now, random = o.random,
        head = head, seen = head + HEAD_FIELDS, banks = banks, records = extension,
        slot = nil,
        unpublished = {}, -- this worker's parts, by counter, while it has no slot
    }, mt)
end

--- The parts that belong to a slot. That of a counter has the index counter * BANK_SLOTS.
local function parts_of(self, slot)
    return self.banks[math.floor(slot / BANK_SLOTS)] + slot % BANK_SLOTS
end

local function clear(self, slot)
    local counters = math.min(self.home:get("cells") or 0, COUNTERS)
    local parts = parts_of(self, slot)
    for counter = 0, counters - 1 do
        if parts[counter * BANK_SLOTS] ~= 0 then
            parts[counter * BANK_SLOTS] = 0
            self.head[LOSSES] = self.head[LOSSES] + 1
        end
    end
end

--- Take the slot of a dead process. Only one of the workers that try succeeds.
local function take_over(self, slot, owner, pid)
    if not self.home:safe_add("slot/" .. slot .. "/" .. owner, pid, TAKE_OVER_SECONDS) then
        return false
    end
    clear(self, slot)
    return true
end

--- In a worker: take a slot, and clear those of workers that died.
-- @tparam number pid of this worker
-- @tparam function alive function(pid) reports whether there is such a worker
-- @treturn boolean false when all are taken: this worker then counts for itself only
function _M:claim(pid, alive)
    self.pid = pid
    self:reap(pid, alive)
    return self:ensure_slot()
end

local function take_free_slot(self)
    for slot = 0, SLOTS - 1 do
        if self.home:safe_add("slot/" .. slot, self.pid) then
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

--- Raise the number of used slots, so that sums include a slot.
-- @treturn boolean the number was too low
local function include_slot(self, slot)
    local in_base = math.min(slot + 1, BANK_SLOTS)
    local in_extension = slot + 1 - in_base
    local raised = false
    if self.head[USED_SLOTS] < in_base then
        self.head[USED_SLOTS] = in_base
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
-- @treturn boolean this worker has a slot
function _M:ensure_slot()
    if not self.slot and not take_free_slot(self) then
        return false
    end
    -- No lock protects the number of used slots. A write may have replaced the higher number of a
    -- worker that started at the same moment, so each write is followed by a look at higher slots.
    local highest = self.slot
    while include_slot(self, highest) do
        while self.home:get("slot/" .. highest + 1) do
            highest = highest + 1
        end
    end
    return true
end

--- How many slots were ever in use. They are numbered from 0.
function _M:slots()
    return self.head[USED_SLOTS] + self.head[USED_EXTENSION_SLOTS]
end

--- Clear and give back the slots of workers that died.
function _M:reap(pid, alive)
    for slot = 0, math.max(self:slots(), BANK_SLOTS) - 1 do
        local owner = self.home:get("slot/" .. slot)
        if owner and (owner == pid and self.slot ~= slot or not alive(owner))
            and take_over(self, slot, owner, pid) then
            self.home:delete("slot/" .. slot)
        end
    end
end

--- Set this worker's part of a counter.
-- @tparam number counter of find()
-- @tparam number count
function _M:set(counter, count)
    if self.slot then
        self.own_parts[counter * BANK_SLOTS] = count
    else
        self.unpublished[counter] = count
    end
end

--- One worker's part of a counter.
function _M:part(counter, slot)
    return parts_of(self, slot)[counter * BANK_SLOTS]
end

local function sum_of_bank(bank, counter, slots)
    local from = counter * BANK_SLOTS
    local sum = 0
    for i = from, from + slots - 1 do
        sum = sum + bank[i]
    end
    return sum
end

--- The sum of all workers.
function _M:sum(counter)
    local sum = sum_of_bank(self.banks[0], counter, self.head[USED_SLOTS])
    local further = self.head[USED_EXTENSION_SLOTS]
    for bank = 1, math.ceil(further / BANK_SLOTS) do
        sum = sum + sum_of_bank(self.banks[bank], counter, math.min(further, BANK_SLOTS))
        further = further - BANK_SLOTS
    end
    return self.slot and sum or sum + (self.unpublished[counter] or 0)
end

--- The record of a counter: 128 bytes, zero at first, that any worker may read and write. No lock
-- protects them, so they only suit estimates.
-- @treturn cdata a pointer
function _M:record(counter)
    return self.records + counter * RECORD_BYTES
end

--- Make what this worker wrote visible before it reads what others write: without it two workers
-- that add at once may each miss the other. The lock of a dict is the only barrier that Lua has.
function _M:fence()
    return self.home:get("cells")
end

--- A counter that no key has: a new one, or one that was not renewed for long.
local function free_counter(self, now)
    local next_counter = (self.home:get("cells") or 0) < COUNTERS and self.home:incr("cells", 1)
    if next_counter and next_counter <= COUNTERS then
        return next_counter - 1
    end
    local start = self.random(COUNTERS)
    for i = 0, PROBES - 1 do
        local counter = (start + i) % COUNTERS
        if self.seen[counter] + KEEP_SECONDS + REST_SECONDS < now and self:sum(counter) == 0
            and self.dict:safe_add("taken/" .. counter, true, TAKE_OVER_SECONDS) then
            ffi.fill(self:record(counter), RECORD_BYTES)
            return counter
        end
    end
end

--- Has any worker given this key a counter?
function _M:exists(key)
    return self.dict:get("cell/" .. key) ~= nil
end

--- Find the counter of a key, or give it one. Call it again within ten minutes to keep it.
-- @tparam string key
-- @treturn number|nil nil when no counter is free
function _M:find(key)
    local name, now = "cell/" .. key, math.floor(self.now())
    local counter = self.dict:get(name)
    if counter then
        self.seen[counter] = now
        self.dict:expire(name, KEEP_SECONDS)
        return counter
    end
    if not self.slot then
        return nil
    end
    counter = free_counter(self, now)
    if not counter then
        return nil
    end
    self.seen[counter] = now
    if self.dict:safe_add(name, counter, KEEP_SECONDS) then
        return counter
    end
    -- Another worker was faster, or the dict is full.
    self.seen[counter] = 0
    return self.dict:get(name)
end

--- A number that changes when a worker died while it counted something.
function _M:losses()
    return self.head[LOSSES]
end

--- How many events there were (see ejections.lua).
function _M:events()
    return self.head[EVENTS]
end

function _M:set_events(n)
    self.head[EVENTS] = n
end

--- The load of the configuration that is in force (see load_number.lua), without a lock.
function _M:load()
    return self.head[LOAD]
end

function _M:set_load(number)
    self.head[LOAD] = math.max(self.head[LOAD], number)
end

--- The low 32 bits of the stamp, as far as it knows (see state.lua).
function _M:stamp()
    return self.head[STAMP]
end

--- @tparam number n a stamp; its low 32 bits are kept
function _M:set_stamp(n)
    self.head[STAMP] = n % UINT32_RANGE
end

return _M

--- Counters that all workers share, in memory that the master maps before it forks. A read costs 1
-- ns, against 26 ns in a shared dict. A dict holds the address, so the memory survives reloads, and
-- old workers keep counting while they finish their requests.
--
-- A counter has one part for each worker. Only that worker writes it, and always as an absolute
-- value, so it cannot drift. Other workers clear the parts of one that died. A counter belongs to a
-- key, and goes to another key if nobody renews it for ten minutes.
local ffi = require "ffi"

local C, cast, tonumber = ffi.C, ffi.cast, tonumber

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
void *mmap(void *addr, size_t length, int prot, int flags, int fd, long offset);
]])

-- sys/mman.h of Linux.
local PROT_READ_WRITE, MAP_SHARED_ANONYMOUS = 3, 0x21
-- Workers of all loads that still run: a machine may have 64 of each, and some old loads.
local SLOTS = 256
local COUNTERS = 32768
-- Names this layout: workers with other Lua files may have another one.
local PAGE = "page/2/256/32768"
-- Words of the head.
local EVENTS, USED_SLOTS, STAMP, LOSSES, LOAD = 0, 1, 2, 3, 4
local HEAD_WORDS = 16
local WORD = 2 ^ 32
local BYTES = 4 * (HEAD_WORDS + COUNTERS + COUNTERS * SLOTS)
local KEEP_SECONDS = 600
-- A counter is reused later than its key expires, because another worker may just have read that.
local REST_SECONDS = 60
local PROBES = 64
local TAKE_OVER_SECONDS = 10

local function map()
    local page = C.mmap(nil, BYTES, PROT_READ_WRITE, MAP_SHARED_ANONYMOUS, -1, 0)
    local address = tonumber(cast("intptr_t", page))
    if address == -1 then
        return nil, "mmap of " .. BYTES .. " bytes: errno " .. ffi.errno()
    end
    return address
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
    local address = o.home:get(PAGE)
    if not address then
        local ok, err
        address, err = map()
        if not address then
            return nil, err
        end
        ok, err = o.home:safe_set(PAGE, address)
        if not ok then
            return nil, err
        end
    end
    -- The keys "cells" and "cell/…" are shared with workers of older releases.
    o.home:safe_add("cells", 0)
    local words = cast("uint32_t *", cast("intptr_t", address))
    return setmetatable({
        dict = o.dict, home = o.home, now = o.now, random = o.random,
        head = words, seen = words + HEAD_WORDS,
        counts = cast("int32_t *", words + HEAD_WORDS + COUNTERS), slot = nil,
    }, mt)
end

local function clear(self, slot)
    local counters = math.min(self.home:get("cells") or 0, COUNTERS)
    for n = 0, counters - 1 do
        local at = n * SLOTS + slot
        if self.counts[at] ~= 0 then
            self.counts[at] = 0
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
    self:reap(pid, alive)
    for slot = 0, SLOTS - 1 do
        if self.home:safe_add("slot/" .. slot, pid) then
            self.slot = slot
            if slot >= self.head[USED_SLOTS] then
                self.head[USED_SLOTS] = slot + 1
            end
            return true
        end
    end
    return false
end

--- Clear and give back the slots of workers that died.
function _M:reap(pid, alive)
    for slot = 0, SLOTS - 1 do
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
    local slot = self.slot
    if slot then
        self.counts[counter * SLOTS + slot] = count
    end
end

--- The sum of all workers.
function _M:sum(counter)
    local counts, from, sum = self.counts, counter * SLOTS, 0
    for i = from, from + self.head[USED_SLOTS] - 1 do
        sum = sum + counts[i]
    end
    return sum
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
            return counter
        end
    end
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
    self.head[STAMP] = n % WORD
end

return _M

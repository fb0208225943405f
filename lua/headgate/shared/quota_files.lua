--- Keeps the counters of quotas in files, which the workers read and write under flock(2). So a
-- count is exact across reloads and restarts, also while the workers of two masters serve, and
-- needs no daemon. Like the access log, a write goes to the page cache.
--
-- A file is a hash table in three levels of growing size. A key has one bucket in each, and takes
-- the first free slot, so the file stays small while there are few keys. A slot is free again when
-- its period has ended. Later releases read these files: the layout must not change.
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local C = ffi.C

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
typedef struct { uint32_t high, low, ends, count; } headgate_quota;
int headgate_quota_open(const char *path, int flags, int mode) asm("open");
int headgate_quota_mkdir(const char *path, int mode) asm("mkdir");
int headgate_quota_close(int fd) asm("close");
int headgate_quota_flock(int fd, int operation) asm("flock");
long headgate_quota_read(int fd, void *to, size_t n, long offset) asm("pread");
long headgate_quota_write(int fd, const void *from, size_t n, long offset) asm("pwrite");
const char *headgate_quota_error(int number) asm("strerror");
]])

-- fcntl.h, sys/file.h and errno.h of Linux.
local RDWR_CREAT_CLOEXEC, LOCK_EX, LOCK_UN, EINTR = 0x80042, 2, 8, 4
local FILE_MODE, FOLDER_MODE = tonumber("600", 8), tonumber("700", 8)

local SLOTS, SLOT_BYTES = 32, 16
local BUCKET_BYTES = SLOTS * SLOT_BYTES
-- Buckets: 64 KiB, 1 MiB and 16 MiB.
local LEVELS = { 128, 2048, 32768 }
-- A slot that ends later than this from now was written by a clock that was wrong.
local LONGEST_PERIOD = 32 * 86400
-- Files are opened again after this time, so that one that was deleted starts anew.
local OPEN_SECONDS, MOST_OPEN = 5, 256
local SCAN_BYTES = 512 * 1024

local bucket, slot = new_array("headgate_quota[?]", SLOTS), ffi.new("headgate_quota")
local words = ffi.new("uint32_t[4]")

--- @tparam string folder is created when it is needed
-- @tparam table|nil levels for tests
function _M.new(folder, levels)
    return setmetatable(
        { folder = folder, levels = levels or LEVELS, files = {}, open = 0, since = 0 }, mt)
end

local function failure(self, what, name)
    local why = ffi.string(C.headgate_quota_error(ffi.errno()))
    return what .. " " .. self.folder .. "/" .. name .. ": " .. why
end

local function open(self, name, now)
    if math.abs(now - self.since) >= OPEN_SECONDS or self.open >= MOST_OPEN then
        for _, fd in pairs(self.files) do
            C.headgate_quota_close(fd)
        end
        self.files, self.open, self.since = {}, 0, now
    end
    local fd = self.files[name]
    if not fd then
        C.headgate_quota_mkdir(self.folder, FOLDER_MODE) -- open() says what is wrong with it
        fd = C.headgate_quota_open(self.folder .. "/" .. name, RDWR_CREAT_CLOEXEC, FILE_MODE)
        if fd < 0 then
            return nil
        end
        self.files[name], self.open = fd, self.open + 1
    end
    return fd
end

local function lock(fd)
    while C.headgate_quota_flock(fd, LOCK_EX) ~= 0 do
        if ffi.errno() ~= EINTR then
            return false
        end
    end
    return true
end

--- Find the slot of the key in words, or the one that it gets: that with the lowest count.
-- @treturn number|nil its offset; nil if the file cannot be read
-- @treturn number the count of the key in this period
-- @treturn boolean whether another key loses its count
local function find(self, fd, ends, now)
    local first, best, lowest = 0, 0, math.huge
    for _, buckets in ipairs(self.levels) do
        local offset = (first + words[2] % buckets) * BUCKET_BYTES
        ffi.fill(bucket, BUCKET_BYTES) -- for what lies beyond the end of the file
        if C.headgate_quota_read(fd, bucket, BUCKET_BYTES, offset) < 0 then
            return nil, 0
        end
        for i = 0, SLOTS - 1 do
            local s = bucket[i]
            if s.high == words[0] and s.low == words[1] then
                return offset + i * SLOT_BYTES, s.ends == ends and s.count or 0, false
            end
            local count = s.ends > now and s.ends <= now + LONGEST_PERIOD and s.count or 0
            if count < lowest then
                best, lowest = offset + i * SLOT_BYTES, count
            end
            if s.ends == 0 then -- never used, so the key is in no later slot
                return best, 0, false
            end
        end
        first = first + buckets
    end
    return best, 0, lowest > 0
end

local function plus(count, change, quota)
    return (change > 0 and count < quota.requests or change < 0 and count > 0) and count + change
end

local function at_least(count, least)
    return count < least and least
end

--- @tparam function next_count function(count, number, quota) gives the new count, or false
local function update(self, quota, key, next_count, number, now)
    local fd = open(self, quota.file, now)
    if not fd or not lock(fd) then
        return 0, failure(self, "open", quota.file)
    end
    ffi.copy(words, key, 16)
    local offset, count, evicts = find(self, fd, quota.ends, now)
    local err = not offset and failure(self, "read", quota.file) or nil
    local new = not err and next_count(count, number, quota)
    if new then
        slot.high, slot.low, slot.ends, slot.count = words[0], words[1], quota.ends, new
        if C.headgate_quota_write(fd, slot, SLOT_BYTES, offset) ~= SLOT_BYTES then
            err = failure(self, "write", quota.file)
        end
    end
    C.headgate_quota_flock(fd, LOCK_UN)
    return count, err, new and evicts
end

--- Change a count, unless it would then be above the most or below 0.
-- @tparam table quota file: its name; ends: when the current period ends, in Unix seconds;
--   requests: the most
-- @tparam string key a digest of 16 bytes
-- @tparam number change -1 or more
-- @tparam number now Unix seconds
-- @treturn number the count before, as far as it could be read
-- @treturn string|nil why the change is not stored
-- @treturn boolean|nil true if the file is full, and another key has lost its count
function _M:add(quota, key, change, now)
    return update(self, quota, key, plus, change, now)
end

--- Likewise, but it sets a count, unless that is higher already.
function _M:raise(quota, key, count, now)
    return update(self, quota, key, at_least, count, now)
end

--- Visit the counts of a file from an offset on, within SCAN_BYTES.
-- @tparam function visit function(first 8 bytes of the key, count, ends) says whether to go on
-- @treturn number|nil the offset at which to go on; nil at the end, or if the file cannot be read
function _M:scan(file, offset, now, visit)
    local fd, slots = open(self, file, now), new_array("headgate_quota[?]", SCAN_BYTES / SLOT_BYTES)
    if not fd or not lock(fd) then
        return nil
    end
    local bytes = tonumber(C.headgate_quota_read(fd, slots, SCAN_BYTES, offset))
    C.headgate_quota_flock(fd, LOCK_UN)
    for i = 0, bytes / SLOT_BYTES - 1 do
        local s = slots[i]
        if s.ends > now and s.count > 0 and not visit(ffi.string(s, 8), s.count, s.ends) then
            return offset + (i + 1) * SLOT_BYTES
        end
    end
    return bytes == SCAN_BYTES and offset + bytes or nil
end

return _M

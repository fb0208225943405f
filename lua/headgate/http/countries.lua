--- Finds the country of an address in the table that the daemon makes of the GeoIP database
-- (sync/source/geoip, which describes the format). The file is mapped, so all workers share its
-- memory. The daemon replaces it by renaming, and a worker that uses it looks once a second.
local ffi = require "ffi"

local unmapped = require("headgate.http.address_list").unmapped

local byte, floor, C = string.byte, math.floor, ffi.C

local _M = {}

local MAGIC, HEADER_BYTES, CODE_BYTES = "HGC1", 32, 2
local PROT_READ, MAP_SHARED = 1, 1
local SECONDS = 1

pcall(ffi.cdef, [[
void *headgate_map(void *, size_t, int, int, int, long) asm("mmap");
int headgate_unmap(void *, size_t) asm("munmap");
int headgate_descriptor(void *) asm("fileno");
]])

local NUMBERS, BYTES = ffi.typeof("const uint32_t *"), ffi.typeof("const uint8_t *")

--- @treturn table|nil nil if the file is not a table
local function map(file, header)
    local size = file:seek("end")
    if #header < HEADER_BYTES or header:sub(1, #MAGIC) ~= MAGIC then
        return nil
    end
    local numbers = ffi.cast(NUMBERS, header)
    local n4, n6 = numbers[1], numbers[2]
    if n4 == 0 or n6 == 0 or size ~= HEADER_BYTES + 4 * n4 + 16 * n6 + CODE_BYTES * (n4 + n6) then
        return nil
    end
    local memory = C.headgate_map(nil, size, PROT_READ, MAP_SHARED, C.headgate_descriptor(file), 0)
    if ffi.cast("intptr_t", memory) == -1 then
        return nil
    end
    local starts = ffi.cast(NUMBERS, memory) + HEADER_BYTES / 4
    local codes = ffi.cast(BYTES, starts + n4 + 4 * n6)
    return {
        header = header, memory = memory, size = size,
        [4] = { count = n4, words = 1, starts = starts, codes = codes },
        [16] = { count = n6, words = 4, starts = starts + n4, codes = codes + CODE_BYTES * n4 },
    }
end

local function word(address, i)
    local a, b, c, d = byte(address, 4 * i + 1, 4 * i + 4)
    return ((a * 256 + b) * 256 + c) * 256 + d
end

--- Does a range begin behind an address? Mostly the first of its words decides.
local function behind(family, range, first, address)
    local at, i, own = range * family.words, 0, first
    while family.starts[at + i] == own and i < family.words - 1 do
        i = i + 1
        own = word(address, i)
    end
    return family.starts[at + i] > own
end

local function search(family, address)
    local low, high, first = 0, family.count - 1, word(address, 0)
    while low < high do
        local middle = floor((low + high + 1) / 2)
        if behind(family, middle, first, address) then
            high = middle - 1
        else
            low = middle
        end
    end
    local code = family.codes + CODE_BYTES * low
    return code[0] ~= 0 and ffi.string(code, CODE_BYTES)
end

--- @tparam string|nil path of the table
-- @tparam function now monotonic seconds
-- @treturn function function(address), which takes $binary_remote_addr and gives the code of its
--   country, false if it has none, or nil if there is no table
function _M.finder(path, now)
    local mapped, due = nil, -math.huge

    -- A file that cannot be read changes nothing: the worker may only be out of descriptors.
    local function refresh()
        local file = path and io.open(path, "rb")
        if not file then
            return
        end
        local header = file:read(HEADER_BYTES) or ""
        local new = not (mapped and mapped.header == header) and map(file, header)
        file:close()
        if new and mapped then
            C.headgate_unmap(mapped.memory, mapped.size)
        end
        mapped = new or mapped
    end

    return function(address)
        local time = now()
        if time >= due or not mapped then
            due = time + SECONDS
            refresh()
        end
        if not mapped then
            return nil
        end
        address = unmapped(address or "")
        local family = mapped[#address]
        return family ~= nil and search(family, address)
    end
end

return _M

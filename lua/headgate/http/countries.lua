--- Looks up the country of a client IP in a table file that the daemon generates from the GeoIP database.
-- The file is memory-mapped, so all workers share it. The daemon replaces it by renaming, and workers check for that once a second.
--
-- The file has a header, the sorted start addresses of the IPv4 and then the IPv6 ranges, and a two-letter country code for each
-- range. An IPv6 address is stored as four 32-bit words. The Go package geoip describes the format in full.
local ffi = require "ffi"

local plain_ipv4 = require("headgate.http.address_list").unmapped

local byte, floor, C = string.byte, math.floor, ffi.C

local _M = {}

local MAGIC = "HGC1"
local HEADER_BYTES, CODE_BYTES = 32, 2
local PROT_READ, MAP_SHARED = 1, 1
local REFRESH_SECONDS = 1

-- asm() declares these libc functions under private names, so that they cannot conflict with another module's declarations.
pcall(ffi.cdef, [[
void *headgate_map(void *, size_t, int, int, int, long) asm("mmap");
int headgate_unmap(void *, size_t) asm("munmap");
int headgate_descriptor(void *) asm("fileno");
]])

local WORD_POINTER, BYTE_POINTER = ffi.typeof("const uint32_t *"), ffi.typeof("const uint8_t *")

--- Map the file into memory.
-- @treturn table|nil nil if the file is invalid. The entries [4] and [16] describe the families with addresses of that many bytes:
--   count   the number of ranges
--   words   the number of 32-bit words in one address
--   starts  a C array with the first address of each range
--   codes   a C array with the country code of each range
local function map_table(file, header)
    local size = file:seek("end")
    if #header < HEADER_BYTES or header:sub(1, #MAGIC) ~= MAGIC then
        return nil
    end
    local numbers = ffi.cast(WORD_POINTER, header)
    local ipv4_count, ipv6_count = numbers[1], numbers[2] -- numbers[0] is the magic
    local expected_size = HEADER_BYTES + 4 * ipv4_count + 16 * ipv6_count + CODE_BYTES * (ipv4_count + ipv6_count)
    if ipv4_count == 0 or ipv6_count == 0 or size ~= expected_size then
        return nil
    end
    local memory = C.headgate_map(nil, size, PROT_READ, MAP_SHARED, C.headgate_descriptor(file), 0)
    if ffi.cast("intptr_t", memory) == -1 then -- MAP_FAILED
        return nil
    end
    -- Adding to a word pointer counts in words of 4 bytes.
    local starts = ffi.cast(WORD_POINTER, memory) + HEADER_BYTES / 4
    local codes = ffi.cast(BYTE_POINTER, starts + ipv4_count + 4 * ipv6_count)
    return {
        header = header, memory = memory, size = size,
        [4] = { count = ipv4_count, words = 1, starts = starts, codes = codes },
        [16] = { count = ipv6_count, words = 4, starts = starts + ipv4_count, codes = codes + CODE_BYTES * ipv4_count },
    }
end

-- Return the i-th 32-bit word of a binary address, counting from 0.
local function word_at(address, i)
    local a, b, c, d = byte(address, 4 * i + 1, 4 * i + 4)
    return ((a * 256 + b) * 256 + c) * 256 + d
end

--- Report whether a range starts after the address. `range` is the range's index, counting from 0. The words are compared until
-- one differs. Usually the first word decides, so the caller computes it once and passes it as first_word.
local function starts_after(family, range, first_word, address)
    local at = range * family.words
    local i = 0
    local address_word = first_word
    while family.starts[at + i] == address_word and i < family.words - 1 do
        i = i + 1
        address_word = word_at(address, i)
    end
    return family.starts[at + i] > address_word
end

-- Find the last range that starts at or before the address. Return its country code, or false if the code is zero bytes.
local function search(family, address)
    local low, high = 0, family.count - 1
    local first_word = word_at(address, 0)
    while low < high do
        local middle = floor((low + high + 1) / 2)
        if starts_after(family, middle, first_word, address) then
            high = middle - 1
        else
            low = middle
        end
    end
    local code = family.codes + CODE_BYTES * low
    return code[0] ~= 0 and ffi.string(code, CODE_BYTES)
end

--- Create a lookup function.
-- @tparam string|nil path the path of the table file
-- @tparam function now returns monotonic time in seconds
-- @treturn function takes $binary_remote_addr and returns a country code such as "DE". It returns false if the address
--   has no country, and nil if no table is loaded.
function _M.finder(path, now)
    local mapped -- the memory-mapped table
    local next_refresh = -math.huge

    -- If the file cannot be read, keep the old table, because the worker may just have run out of file descriptors.
    local function refresh()
        local file = path and io.open(path, "rb")
        if not file then
            return
        end
        local header = file:read(HEADER_BYTES) or ""
        -- The header contains a hash of the content, so an equal header means that the table has not changed.
        local unchanged = mapped and mapped.header == header
        local new
        if not unchanged then
            new = map_table(file, header)
        end
        file:close()
        if new and mapped then
            C.headgate_unmap(mapped.memory, mapped.size)
        end
        mapped = new or mapped
    end

    return function(address)
        local time = now()
        if time >= next_refresh or not mapped then
            next_refresh = time + REFRESH_SECONDS
            refresh()
        end
        if not mapped then
            return nil
        end
        address = plain_ipv4(address or "") -- converts ::ffff:a.b.c.d to IPv4
        local family = mapped[#address]
        return family ~= nil and search(family, address)
    end
end

return _M

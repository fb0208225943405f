--- Finds the consumer of a key in apikey.Consumers. They stay two strings, because tables of
-- 100,000 would hold up each worker after each change, and its garbage collector ever after.
local ffi = require "ffi"

local new_array = require "headgate.pdk.array"

local byte, cast, find, floor, sub = string.byte, ffi.cast, string.find, math.floor, string.sub
local C, WORDS = ffi.C, ffi.typeof("const int *")

local _M = {}

pcall(ffi.cdef, "int memcmp(const void *a, const void *b, size_t length);")
pcall(ffi.cdef, "const int *wmemchr(const void *words, int wanted, size_t count);")

local DIGEST, RECORD, RECORD_WORDS = 32, 36, 9

local function bucket_of(text, at, buckets)
    local a, b = byte(text, at, at + 1)
    return (floor((a * 256 + b) * buckets / 65536))
end

--- The build function of pdk.setting. It divides the sorted records into buckets by their first
-- bytes, and notes where each begins.
function _M.build(decoded)
    local records = assert(ngx.decode_base64(decoded.digests))
    local count = floor(#records / RECORD)
    local buckets = count + 1
    local starts = new_array("int[?]", buckets + 1)
    for i = 0, count - 1 do
        local after = bucket_of(records, i * RECORD + 1, buckets) + 1
        starts[after] = starts[after] + 1
    end
    for i = 1, buckets do
        starts[i] = starts[i] + starts[i - 1]
    end
    return { records = records, names = decoded.names, buckets = buckets, starts = starts }
end

--- Find a digest by its first word. A loop of Lua would cut the trace of the phase in two.
-- @treturn number|nil the position of its record
local function search(words, digest, from, to)
    local found = C.wmemchr(words + from * RECORD_WORDS, cast(WORDS, digest)[0],
        (to - from) * RECORD_WORDS)
    if found == nil then
        return nil
    end
    local i = floor(tonumber(found - words) / RECORD_WORDS)
    if C.memcmp(words + i * RECORD_WORDS, digest, DIGEST) == 0 then
        return i
    end
    return search(words, digest, i + 1, to)
end

--- The time of the search depends on the digest, which reveals nothing about a key.
-- @tparam string digest the SHA-256 of a key
-- @treturn string|nil
function _M.find(page, digest)
    local bucket, starts = bucket_of(digest, 1, page.buckets), page.starts
    local i = search(cast(WORDS, page.records), digest, starts[bucket], starts[bucket + 1])
    if not i then
        return nil
    end
    local a, b, c, d = byte(page.records, i * RECORD + DIGEST + 1, (i + 1) * RECORD)
    local start = ((a * 256 + b) * 256 + c) * 256 + d + 1
    return (sub(page.names, start, find(page.names, " ", start, true) - 1))
end

return _M

--- Looks up the consumer (the named owner) of an API key. The keys arrive in shards called pages (apikey.Consumers in Go). A page
-- consists of two strings:
--
--   digests  sorted records of 36 bytes: the SHA-256 of a key, then a big-endian offset into names
--   names    the consumers' names, each followed by a space
--
-- The strings are searched in place. A Lua table with 100,000 keys would stall every worker after each change, and would slow down
-- every garbage collection.
local ffi = require "ffi"

local new_array = require "headgate.pdk.array"

local byte, cast, find, floor, sub = string.byte, ffi.cast, string.find, math.floor, string.sub
local C, WORD_POINTER = ffi.C, ffi.typeof("const int *")

local _M = {}

-- wmemchr is like memchr, but searches for a 32-bit word instead of a byte. pcall tolerates an earlier declaration by another module.
pcall(ffi.cdef, "int memcmp(const void *a, const void *b, size_t length);")
pcall(ffi.cdef, "const int *wmemchr(const void *words, int wanted, size_t count);")

local DIGEST_BYTES = 32
local RECORD_BYTES = 36
local RECORD_WORDS = 9 -- the size of a record in 32-bit words

-- Map the first two bytes of the digest at `position` to a bucket, from 0 to buckets - 1. The bytes form a number below 65536, which is
-- scaled to that range, so the buckets have the same order as the digests. With 10 buckets, the bytes 0x80 0x00 give bucket 5.
local function bucket_of(text, position, buckets)
    local a, b = byte(text, position, position + 1)
    return (floor((a * 256 + b) * buckets / 65536))
end

--- Index a page that the daemon has pushed. The sorted records are divided into buckets by their first bytes, and starts[b] is the
-- index of the first record in bucket b. For example, buckets with 2, 0, 1 and 0 records give the starts 0, 2, 2, 3, 3.
function _M.build(decoded)
    local records = assert(ngx.decode_base64(decoded.digests))
    local count = floor(#records / RECORD_BYTES)
    -- Use about one bucket for each record, and at least one bucket.
    local buckets = count + 1
    local starts = new_array("int[?]", buckets + 1) -- a C array of zeros, indexed from 0
    -- Count the records of each bucket in the slot of the following bucket.
    for i = 0, count - 1 do
        local next_bucket = bucket_of(records, i * RECORD_BYTES + 1, buckets) + 1
        starts[next_bucket] = starts[next_bucket] + 1
    end
    -- A running sum turns these counts into start indexes.
    for i = 1, buckets do
        starts[i] = starts[i] + starts[i - 1]
    end
    return { records = records, names = decoded.names, buckets = buckets, starts = starts }
end

--- Find a digest among the records with the indexes from..to-1. wmemchr scans for its first 32-bit word, because a Lua loop would split
-- LuaJIT's compiled trace of the request.
-- @param words the page's records, as a pointer to 32-bit words
-- @treturn number|nil the index of the record
local function search(words, digest, from, to)
    local scan_start = words + from * RECORD_WORDS
    local first_digest_word = cast(WORD_POINTER, digest)[0]
    local word_count = (to - from) * RECORD_WORDS
    local found = C.wmemchr(scan_start, first_digest_word, word_count)
    if found == nil then
        return nil
    end
    local i = floor(tonumber(found - words) / RECORD_WORDS)
    if C.memcmp(words + i * RECORD_WORDS, digest, DIGEST_BYTES) == 0 then
        return i
    end
    -- Only one word was equal, by chance. Continue after this record.
    return search(words, digest, i + 1, to)
end

--- Look up a key. The search is not constant-time, but its duration depends only on the digest, which reveals nothing about a key.
-- @tparam string digest the SHA-256 of the key
-- @treturn string|nil the consumer's name
function _M.find(page, digest)
    local bucket, starts = bucket_of(digest, 1, page.buckets), page.starts
    local i = search(cast(WORD_POINTER, page.records), digest, starts[bucket], starts[bucket + 1])
    if not i then
        return nil
    end
    -- Decode the record's last four bytes, the offset of the name. Add 1, because Lua strings are indexed from 1.
    local a, b, c, d = byte(page.records, i * RECORD_BYTES + DIGEST_BYTES + 1, (i + 1) * RECORD_BYTES)
    local start = ((a * 256 + b) * 256 + c) * 256 + d + 1
    local next_space = find(page.names, " ", start, true)
    return (sub(page.names, start, next_space - 1))
end

return _M

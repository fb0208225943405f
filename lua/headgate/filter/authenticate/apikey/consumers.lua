--- Finds the consumer of a key in apikey.Consumers. They stay two strings, because tables of
-- 100,000 would hold up each worker after each change, and its garbage collector ever after.
local ffi = require "ffi"

local byte, find, floor, sub = string.byte, string.find, math.floor, string.sub
local BYTES = ffi.typeof("const char *")

local _M = {}

pcall(ffi.cdef, "int memcmp(const void *a, const void *b, size_t length);")

local DIGEST, RECORD = 32, 36

--- The build function of pdk.setting.
function _M.build(decoded)
    local records = assert(ngx.decode_base64(decoded.digests))
    return { records = records, count = floor(#records / RECORD), names = decoded.names }
end

--- The time of the search depends on the digest, which reveals nothing about a key.
-- @tparam string digest the SHA-256 of a key
-- @treturn string|nil
function _M.find(consumers, digest)
    local records, low, high = ffi.cast(BYTES, consumers.records), 0, consumers.count - 1
    while low < high do
        local middle = floor((low + high) / 2)
        if ffi.C.memcmp(records + middle * RECORD, digest, DIGEST) < 0 then
            low = middle + 1
        else
            high = middle
        end
    end
    if low ~= high or ffi.C.memcmp(records + low * RECORD, digest, DIGEST) ~= 0 then
        return nil
    end
    local a, b, c, d = byte(consumers.records, low * RECORD + DIGEST + 1, (low + 1) * RECORD)
    local start = ((a * 256 + b) * 256 + c) * 256 + d + 1
    local name = sub(consumers.names, start, find(consumers.names, " ", start, true) - 1)
    return name
end

return _M

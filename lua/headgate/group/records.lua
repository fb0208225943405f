--- Encodes and decodes the binary records with which edge hosts replicate rate limits, quotas and session state
-- (docs/design/group.md). The daemon's Go package "replication" reads the same format.
--
-- A record has a kind, two strings (key and text) and two numbers (a and b). On the wire, a record is a header of 12 bytes, followed by
-- the key and the text. Hosts of older releases use the header to skip kinds that they do not know, so the header's layout must not
-- change.
local ffi = require "ffi"

local min, sub = math.min, string.sub

local _M = {
    -- Tells the local daemon that the proxy has started with empty shared dicts. It is not sent to other hosts.
    START = 0,
    -- Adds usage to a rate limit's leaky bucket. The bucket is measured in time: at 10 requests per second, each request adds 100 ms.
    --   key   the bucket's key
    --   text  the namespace that owns the bucket.
    --   a     the microseconds to add to the bucket
    --   b     the capacity of the bucket in milliseconds
    RATE = 1,
    -- Reports one host's count for a quota.
    --   key   the 8-byte key of the counter
    --   text  the name of the quota file, or empty if it is the same as in the previous record
    --   a     the count
    --   b     the end of the quota period, in Unix seconds
    QUOTA = 2,
    -- These three kinds copy an entry of a shared dict. TICKET_KEY is a TLS session ticket key. LOGIN is a refreshed login or a logout.
    -- BINDING ties a client IP to an endpoint, for session affinity.
    --   key   the entry's key
    --   text  the entry's value. For a logout, this is the namespace.
    --   a     the entry's TTL in seconds
    TICKET_KEY = 3, LOGIN = 4, BINDING = 5,
}

pcall(ffi.cdef, [[
typedef struct { uint8_t kind, key_bytes; uint16_t text_bytes; uint32_t a, b; } headgate_record;
]])
local HEADER_BYTES, MAX_UINT32 = 12, 2 ^ 32 - 1
local header = ffi.new("headgate_record") -- reused for every record

function _M.put(out, kind, key, text, a, b)
    header.kind, header.key_bytes, header.text_bytes = kind, #key, #text
    header.a, header.b = min(a, MAX_UINT32), min(b, MAX_UINT32)
    return out:putcdata(header, HEADER_BYTES):put(key, text)
end

function _M.each(records)
    local offset = 0
    return function()
        if offset + HEADER_BYTES > #records then
            return nil
        end
        ffi.copy(header, ffi.cast("const char *", records) + offset, HEADER_BYTES)
        local key_offset = offset + HEADER_BYTES
        local text_offset = key_offset + header.key_bytes
        offset = text_offset + header.text_bytes
        if offset > #records then
            return nil
        end
        return header.kind, sub(records, key_offset + 1, text_offset), sub(records, text_offset + 1, offset), header.a, header.b
    end
end

return _M

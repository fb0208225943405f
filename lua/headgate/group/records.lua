--- The records that hosts send each other (docs/design/0045-one-group.md). sync/group/replication
-- reads them, too. Hosts skip the kinds that they do not know, so the head must not change.
local ffi = require "ffi"

local min, sub = math.min, string.sub

local _M = {
    -- A proxy has begun with empty dicts. It goes to the daemon only.
    START = 0,
    -- key: of the bucket; a: microseconds to add; b: the depth of the bucket in milliseconds;
    -- text: the namespace that owns the bucket. Release 0.3 leaves it empty, and ignores it.
    RATE = 1,
    -- key: 8 bytes; text: the file, or empty for that of the record before; a: the count of one
    -- host; b: the end of the period.
    QUOTA = 2,
    -- Entries of shared dicts. text: the value; a: its seconds. The value of a logout is its
    -- namespace, or empty from release 0.3.
    TICKET_KEY = 3, LOGIN = 4, BINDING = 5,
}

pcall(ffi.cdef, [[
typedef struct { uint8_t kind, key_bytes; uint16_t text_bytes; uint32_t a, b; } headgate_record;
]])
local HEAD_BYTES, LARGEST = 12, 2 ^ 32 - 1
local head = ffi.new("headgate_record")

--- Append a record to a string.buffer.
function _M.put(out, kind, key, text, a, b)
    head.kind, head.key_bytes, head.text_bytes = kind, #key, #text
    head.a, head.b = min(a, LARGEST), min(b, LARGEST)
    return out:putcdata(head, HEAD_BYTES):put(key, text)
end

--- Iterate over kind, key, text, a and b of records. One that is cut off ends the list.
function _M.each(records)
    local at = 0
    return function()
        if at + HEAD_BYTES > #records then
            return nil
        end
        ffi.copy(head, ffi.cast("const char *", records) + at, HEAD_BYTES)
        local key = at + HEAD_BYTES
        local text = key + head.key_bytes
        at = text + head.text_bytes
        if at > #records then
            return nil
        end
        return head.kind, sub(records, key + 1, text), sub(records, text + 1, at), head.a, head.b
    end
end

return _M

--- Reads and makes the header traceparent (W3C Trace Context): "00-<trace ID>-<span ID>-<flags>".
-- Every request may come here, so there are no patterns, which LuaJIT does not compile.
local bit = require "bit"
local ffi = require "ffi"

local mix = require("headgate.telemetry.request_id").mix
local new_array = require "headgate.ffi.array"

local band, rshift, byte, sub = bit.band, bit.rshift, string.byte, string.sub
local C, cast = ffi.C, ffi.cast

local _M = {}

pcall(ffi.cdef, "size_t strspn(const char *text, const char *accepted);")

local BYTES, TRACE_AT, SPAN_AT, FLAGS_AT = 55, 3, 36, 53
local HEX, DASH, ZERO, F = "0123456789abcdef", byte("-0f", 1, 3)
local TEXT = ffi.typeof("const char *")
local STEP = 0x9e3779b97f4a7c15ULL

local function is_id(at, length)
    return at[-1] == DASH and C.strspn(at, HEX) == length
        and (at[0] ~= ZERO or C.strspn(at, "0") ~= length)
end

--- Versions after 00 may have more fields.
function _M.valid(header)
    if #header < BYTES then
        return false
    end
    local at = cast(TEXT, header)
    local version
    if at[0] == ZERO and at[1] == ZERO then
        version = #header == BYTES
    else
        version = C.strspn(at, HEX) == 2 and (at[0] ~= F or at[1] ~= F)
            and (#header == BYTES or at[BYTES] == DASH)
    end
    return version and is_id(at + TRACE_AT, 32) and is_id(at + SPAN_AT, 16)
        and at[FLAGS_AT - 1] == DASH and C.strspn(at + FLAGS_AT, HEX) == 2
end

--- The flags of a valid header that are known: 1 is "sampled", 2 "random trace ID".
local function flags(header)
    local digit = byte(header, BYTES)
    local known = band(digit > ZERO + 9 and digit + 9 or digit, 3)
    return known
end

function _M.sampled(header)
    return band(flags(header), 1) == 1
end

--- Eight hexadecimal digits, from the lower half of each byte.
local function digits(n)
    n = band(n, 0x0f0f0f0f0f0f0f0fULL)
    local letters = band(rshift(n + 0x0606060606060606ULL, 4), 0x0101010101010101ULL)
    return n + 0x3030303030303030ULL + letters * 39
end

--- @treturn table seed(bytes), to be called once by each worker with 24 random bytes; make(parent,
--   sampled) returns a header with a new span ID, in a new trace if parent is nil
function _M.generator()
    local counts = ffi.new("uint64_t[3]")
    local text = new_array("unsigned char[?]", BYTES + 1)
    ffi.copy(text, "00-" .. ("0"):rep(32) .. "-" .. ("0"):rep(16) .. "-00")
    local trace, span = cast("uint64_t *", text + TRACE_AT), cast("uint64_t *", text + SPAN_AT)
    local self = {}

    local function fill(words, at, i)
        counts[i] = counts[i] + STEP
        local n = mix(counts[i])
        words[at], words[at + 1] = digits(n), digits(rshift(n, 4))
    end

    function self.seed(bytes)
        ffi.copy(counts, bytes, 24)
    end

    function self.make(parent, sampled)
        fill(trace, 0, 0)
        fill(trace, 2, 1)
        fill(span, 0, 2)
        local new = ffi.string(text, BYTES - 1)
        if not parent then
            return new .. (sampled and "1" or "0")
        end
        return "00" .. sub(parent, TRACE_AT, SPAN_AT) .. sub(new, SPAN_AT + 1)
            .. (band(flags(parent), 2) + (sampled and 1 or 0))
    end

    return self
end

return _M

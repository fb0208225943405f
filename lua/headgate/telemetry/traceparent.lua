--- Parses and generates the traceparent header of W3C Trace Context: "00-<trace ID>-<span ID>-<flags>".
-- This code may run for every request, so it avoids Lua patterns, which LuaJIT cannot compile.
local bit = require "bit"
local ffi = require "ffi"

-- mix(n) scrambles a 64-bit counter into a pseudo-random number.
local mix = require("headgate.telemetry.request_id").mix
local new_array = require "headgate.ffi.array"

local band, rshift, byte, sub = bit.band, bit.rshift, string.byte, string.sub
local C, cast = ffi.C, ffi.cast

local _M = {}

-- strspn counts the leading characters of text that occur in accepted. For example, strspn("4b-", HEX) is 2.
pcall(ffi.cdef, "size_t strspn(const char *text, const char *accepted);")

-- The length of a version 00 header, and the zero-based offsets of its fields.
local HEADER_BYTES = 55
local TRACE_AT = 3
local SPAN_AT = 36
local FLAGS_AT = 53

local TRACE_ID_DIGITS = 32
local SPAN_ID_DIGITS = 16

local FLAG_SAMPLED = 1
local FLAG_RANDOM_TRACE_ID = 2

local HEX = "0123456789abcdef"
local DASH, ZERO, F = byte("-"), byte("0"), byte("f")
local TEXT = ffi.typeof("const char *")
local STEP = 0x9e3779b97f4a7c15ULL -- the increment of the SplitMix64 generator

-- Report whether a dash precedes the pointer, and an ID of `length` hex digits follows that is not all zeros.
local function is_id(pointer, length)
    if pointer[-1] ~= DASH or C.strspn(pointer, HEX) ~= length then
        return false
    end
    local all_zeros = pointer[0] == ZERO and C.strspn(pointer, "0") == length
    return not all_zeros
end

--- Report whether a header is valid. Version ff is forbidden, and versions after 00 may have additional fields.
function _M.valid(header)
    if #header < HEADER_BYTES then
        return false
    end
    local pointer = cast(TEXT, header)
    local version_ok
    if pointer[0] == ZERO and pointer[1] == ZERO then
        version_ok = #header == HEADER_BYTES
    else
        local is_ff = pointer[0] == F and pointer[1] == F
        local flags_are_terminated = #header == HEADER_BYTES or pointer[HEADER_BYTES] == DASH
        version_ok = C.strspn(pointer, HEX) == 2 and not is_ff and flags_are_terminated
    end
    if not version_ok or not is_id(pointer + TRACE_AT, TRACE_ID_DIGITS) or not is_id(pointer + SPAN_AT, SPAN_ID_DIGITS) then
        return false
    end
    return pointer[FLAGS_AT - 1] == DASH and C.strspn(pointer + FLAGS_AT, HEX) == 2
end

--- Return the flags of a valid header, without the bits that the standard does not define.
local function flags(header)
    -- Both defined flags are in the last hex digit.
    local digit = byte(header, HEADER_BYTES)
    -- In ASCII, the low four bits of "0" to "9" are the digit's value. For "a" to "f", that is true after adding 9:
    -- "a" is 0x61, and 0x61 + 9 is 0x6a.
    if digit > ZERO + 9 then
        digit = digit + 9
    end
    local known = band(digit, FLAG_SAMPLED + FLAG_RANDOM_TRACE_ID)
    return known
end

function _M.sampled(header)
    return band(flags(header), FLAG_SAMPLED) == FLAG_SAMPLED
end

--- Convert the low four bits of each of the eight bytes in n to an ASCII hex digit, all at once.
-- For example, a byte 0x03 becomes "3", and a byte 0x0b becomes "b".
local function to_hex_digits(n)
    n = band(n, 0x0f0f0f0f0f0f0f0fULL)
    -- Each byte of letters is 1 if the same byte of n is 10 to 15, and 0 otherwise: only those values carry into bit 4 when 6 is added.
    local letters = band(rshift(n + 0x0606060606060606ULL, 4), 0x0101010101010101ULL)
    -- Add "0" (0x30) to every byte. Letters get another 39, which skips the ASCII characters between "9" and "a".
    return n + 0x3030303030303030ULL + letters * 39
end

--- Create a generator of headers.
-- @treturn table
--   seed(bytes): each worker calls it once, with 24 random bytes
--   make(parent, sampled): returns a header with a new span ID. It continues the parent header's trace, or starts one if parent is nil.
function _M.generator()
    -- The states of three random generators: two for the trace ID and one for the span ID.
    local states = ffi.new("uint64_t[3]")
    -- A reusable header, whose IDs are overwritten in place.
    local text = new_array("unsigned char[?]", HEADER_BYTES + 1)
    ffi.copy(text, "00-" .. ("0"):rep(TRACE_ID_DIGITS) .. "-" .. ("0"):rep(SPAN_ID_DIGITS) .. "-00")
    -- These pointers view the two IDs as arrays of 64-bit words. Each word holds eight hex digits.
    local trace, span = cast("uint64_t *", text + TRACE_AT), cast("uint64_t *", text + SPAN_AT)
    local self = {}

    -- Write 16 hex digits from random generator i into two 64-bit words, starting at words[at].
    local function write_random_hex(words, at, i)
        states[i] = states[i] + STEP
        local n = mix(states[i])
        words[at], words[at + 1] = to_hex_digits(n), to_hex_digits(rshift(n, 4))
    end

    function self.seed(bytes)
        ffi.copy(states, bytes, 24)
    end

    function self.make(parent, sampled)
        write_random_hex(trace, 0, 0) -- the first half of the trace ID, from generator 0
        write_random_hex(trace, 2, 1) -- the second half, from generator 1
        write_random_hex(span, 0, 2) -- the span ID, from generator 2
        -- Leave out the last digit, which holds the flags.
        local new = ffi.string(text, HEADER_BYTES - 1)
        if not parent then
            return new .. (sampled and "1" or "0")
        end
        -- Combine the parent's trace ID with the new span ID. Keep the parent's flag "random trace ID".
        local new_flags = band(flags(parent), FLAG_RANDOM_TRACE_ID) + (sampled and FLAG_SAMPLED or 0)
        -- sub counts from 1, so the two pieces are "-<trace ID>-" and "<span ID>-0".
        return "00" .. sub(parent, TRACE_AT, SPAN_AT) .. sub(new, SPAN_AT + 1) .. new_flags
    end

    return self
end

return _M

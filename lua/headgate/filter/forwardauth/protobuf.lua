--- The wire format of Protocol Buffers, as far as filter/forwardauth/ext_authz_grpc.lua needs it.
-- Distributions package no library for it.
local byte, char, floor, sub = string.byte, string.char, math.floor, string.sub

local _M = {}

local VARINT, BYTES = 0, 2
local FIXED_SIZES = { [1] = 8, [5] = 4 }
local MAX_REPEATS = 1024
local MINUS_ONE = ("\255"):rep(9) .. "\1"

local function varint(n)
    if n < 128 then
        return n < 0 and MINUS_ONE or char(n)
    end
    return char(n % 128 + 128) .. varint(floor(n / 128))
end

--- Write a field.
-- @tparam string|number|nil value bytes, an integer from -1 up, or nil for nothing
function _M.field(number, value)
    if type(value) == "number" then
        return varint(number * 8 + VARINT) .. varint(value)
    end
    return value and varint(number * 8 + BYTES) .. varint(#value) .. value or ""
end

local function read_varint(text, at)
    local n = 0
    for i = 0, #MINUS_ONE - 1 do
        local b = assert(byte(text, at + i), "the message ends too early")
        n = n + b % 128 * 128 ^ i
        if b < 128 then
            return n, at + i + 1
        end
    end
    error("a number is too long", 0)
end

--- Read a message. Raises an error if it is broken.
-- @tparam string|nil text
-- @treturn table the last value of each field, by number
-- @treturn table the list of all its values, by number
function _M.read(text)
    local last, all, at = {}, {}, 1
    while text and at <= #text do
        local tag, value, size
        tag, at = read_varint(text, at)
        local number, kind = floor(tag / 8), tag % 8
        if kind == VARINT then
            value, at = read_varint(text, at)
        else
            size = FIXED_SIZES[kind]
            if kind == BYTES then
                size, at = read_varint(text, at)
            end
            assert(size and at + size - 1 <= #text, "a field is broken")
            value, at = sub(text, at, at + size - 1), at + size
        end
        last[number], all[number] = value, all[number] or {}
        assert(#all[number] < MAX_REPEATS, "a field is repeated too often")
        table.insert(all[number], value)
    end
    return last, all
end

return _M

--- Base64url without padding (RFC 7515 section 2). Unlike the decoder of nginx, this one accepts
-- only one spelling of the same bytes, so a token cannot be changed and stay valid.
local bit = require "bit"
local buffer = require "string.buffer"

local band, bor, lshift, rshift = bit.band, bit.bor, bit.lshift, bit.rshift
local byte = string.byte

local _M = {}

local ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
local VALUES = {}
for i = 1, #ALPHABET do
    VALUES[byte(ALPHABET, i)] = i - 1
end

local out = buffer.new()

function _M.encode(bytes)
    local to, n, pending, bits = out:reset():reserve(2 * #bytes + 1), 0, 0, 0
    for i = 1, #bytes do
        pending, bits = bor(lshift(pending, 8), byte(bytes, i)), bits + 8
        while bits >= 6 do
            bits = bits - 6
            to[n], n = byte(ALPHABET, band(rshift(pending, bits), 63) + 1), n + 1
        end
    end
    if bits > 0 then
        to[n], n = byte(ALPHABET, band(lshift(pending, 6 - bits), 63) + 1), n + 1
    end
    return (out:commit(n):get())
end

--- @treturn string|nil nil if the text is not what encode would write
function _M.decode(text)
    local to, n, pending, bits = out:reset():reserve(#text + 1), 0, 0, 0
    for i = 1, #text do
        local value = VALUES[byte(text, i)]
        if not value then
            return nil
        end
        pending, bits = bor(lshift(pending, 6), value), bits + 6
        if bits >= 8 then
            bits = bits - 8
            to[n], n = band(rshift(pending, bits), 255), n + 1
        end
    end
    if bits == 6 or band(pending, lshift(1, bits) - 1) ~= 0 then
        return nil
    end
    return (out:commit(n):get())
end

return _M

--- Places endpoints on a hash ring exactly as ingress-nginx does (the ketama algorithm of lua-resty-balancer). Each endpoint has
-- 160 points, regardless of its weight. A point is the CRC-32 of the endpoint's address followed by the previous point as four
-- little-endian bytes. A key belongs to the first point at or after the key's CRC-32.
local bit = require "bit"

local band, bnot, bxor, rshift = bit.band, bit.bnot, bit.bxor, bit.rshift

local _M = { POINTS = 160 }

local POLYNOMIAL, RING = 0xEDB88320, 4294967296

-- The lookup table for CRC-32. nginx's own CRC function is not used, because it would need a new Lua string for each point.
local CRC_TABLE = {}
for value = 0, 255 do
    local crc = value
    for _ = 1, 8 do
        crc = bxor(rshift(crc, 1), band(crc, 1) * POLYNOMIAL)
    end
    CRC_TABLE[value] = crc
end

local function crc_step(crc)
    return bxor(CRC_TABLE[band(crc, 0xFF)], rshift(crc, 8))
end

--- Return an endpoint's next point, by continuing the CRC of its address over the four bytes of the previous point.
-- @tparam number address_crc the CRC-32 of the endpoint's address
-- @tparam number previous_point 0 for the first point
-- @treturn number from 0 to 2^32 - 1
function _M.point(address_crc, previous_point)
    -- bnot undoes the final inversion of the address's CRC. Then there is one step per byte, and a new final inversion. The modulo
    -- makes the result unsigned.
    return bnot(crc_step(crc_step(crc_step(crc_step(bxor(bnot(address_crc), previous_point)))))) % RING
end

return _M

--- Places peers on a hash ring as ingress-nginx does (ketama, in lua-resty-balancer): 160 points
-- for each, whatever its weight. A point is the CRC-32 of the address and of the point before it,
-- in four bytes with the lowest first. A key belongs to the first point at or after its CRC-32.
local bit = require "bit"

local band, bnot, bxor, rshift = bit.band, bit.bnot, bit.bxor, bit.rshift

local _M = { POINTS = 160 }

local POLYNOMIAL, RING = 0xEDB88320, 4294967296

-- What each byte adds to a CRC. To call nginx's function, each point would need a string.
local OF_BYTE = {}
for value = 0, 255 do
    local crc = value
    for _ = 1, 8 do
        crc = bxor(rshift(crc, 1), band(crc, 1) * POLYNOMIAL)
    end
    OF_BYTE[value] = crc
end

local function shift(crc)
    return bxor(OF_BYTE[band(crc, 0xFF)], rshift(crc, 8))
end

--- @tparam number address its CRC-32
-- @tparam number before the point before; 0 for the first
-- @treturn number the next point, from 0 to 2^32 - 1
function _M.point(address, before)
    return bnot(shift(shift(shift(shift(bxor(bnot(address), before)))))) % RING
end

return _M

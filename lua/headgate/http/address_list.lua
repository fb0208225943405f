--- Checks a client against a list of address ranges. An address that cannot be read is refused.
local byte, char, gsub, sub = string.byte, string.char, string.gsub, string.sub
local floor, tonumber = math.floor, tonumber

local _M = {}

local IPV4_BYTES, IPV6_BYTES = 4, 16
-- ::ffff:0:0/96: an address of IPv4, as a socket for both families has it.
local MAPPED = ("\0"):rep(10) .. "\255\255"

local function from_hex(digits)
    return char(tonumber(digits, 16))
end

--- Make what admits reads from a decoded list (luastate, clientsObject). The build function of
-- state:kind("setting").
function _M.build(decoded)
    local ipv6 = {}
    for i, digits in ipairs(decoded.ipv6) do
        ipv6[i] = gsub(digits, "%x%x", from_hex)
    end
    return { ipv4 = decoded.ipv4, ipv6 = ipv6 }
end

--- The bounds alternate between the first address of a range and the first one after it. An address
-- is in a range if an odd number of bounds is not above it.
local function within(bounds, address)
    local low, high = 0, #bounds
    while low < high do
        local middle = floor((low + high + 1) / 2)
        if bounds[middle] <= address then
            low = middle
        else
            high = middle - 1
        end
    end
    return low % 2 == 1
end

--- Write an address of IPv4 in its own four bytes.
local function unmapped(address)
    if #address == IPV6_BYTES and sub(address, 1, #MAPPED) == MAPPED then
        return (sub(address, #MAPPED + 1))
    end
    return address
end
_M.unmapped = unmapped

--- @tparam table list of build()
-- @tparam string|nil address $binary_remote_addr
-- @treturn boolean
function _M.admits(list, address)
    address = unmapped(address or "")
    local length = #address
    if length == IPV4_BYTES then
        local a, b, c, d = byte(address, 1, IPV4_BYTES)
        return within(list.ipv4, ((a * 256 + b) * 256 + c) * 256 + d)
    end
    return length == IPV6_BYTES and within(list.ipv6, address)
end

return _M

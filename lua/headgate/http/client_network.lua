--- Reduces an address to the part that identifies a client: a whole IPv4 address, or the network of an IPv6 address.
local byte, char, sub = string.byte, string.char, string.sub

local IPV4_IN_IPV6 = ("\0"):rep(10) .. "\255\255" -- the first 12 bytes of an address such as ::ffff:192.0.2.1

--- @tparam string address as in $binary_remote_addr
-- @tparam number bits the length of an IPv6 prefix
return function(address, bits)
    if #address == 4 or sub(address, 1, 12) == IPV4_IN_IPV6 then
        return sub(address, -4)
    end
    local whole_bytes = math.floor(bits / 8)
    local dropped_bits = 8 - bits % 8
    local next_byte = byte(address, whole_bytes + 1) or 0
    local partial_byte = next_byte - next_byte % (2 ^ dropped_bits)
    return "6" .. sub(address, 1, whole_bytes) .. char(partial_byte) -- "6" marks the result as IPv6
end

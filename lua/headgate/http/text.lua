--- String helpers for URLs, host names, addresses and headers.
local byte, format, gsub = string.byte, string.format, string.gsub
local lower, sub = string.lower, string.sub

local _M = {}

local PERCENT, SLASH = byte("%"), byte("/")
local IPV4_IN_IPV6 = ("\0"):rep(10) .. "\255\255" -- the first 12 bytes of an IPv4-mapped address, ::ffff:a.b.c.d

local function percent(c)
    return format("%%%02X", byte(c))
end

--- Percent-encode the characters that match the Lua pattern `class`. For example, encode("a b", "[ ]") returns "a%20b".
function _M.encode(text, class)
    return (gsub(text, class, percent))
end

-- Maps the byte of each hexadecimal digit to its value.
local HEX = {}
for digit in ("0123456789abcdefABCDEF"):gmatch(".") do
    HEX[byte(digit)] = tonumber(digit, 16)
end

--- Decode the byte at a position of a percent-encoded string or span (a pointer with a length; see span.lua).
-- For example, decode_at("a%20b", 2) returns 32 and 5.
-- @treturn number|nil the decoded byte; nil at the end of the text
-- @treturn number the position of the next byte
function _M.decode_at(text, at)
    local c = text:byte(at)
    if c == PERCENT then
        local high, low = HEX[text:byte(at + 1)], HEX[text:byte(at + 2)]
        if high and low then
            return high * 16 + low, at + 3
        end
    end
    return c, at + 1
end

--- Return the name of the nginx variable that holds a request header, such as "http_x_real_ip" for "X-Real-IP".
function _M.header_variable(name)
    return "http_" .. gsub(lower(name), "-", "_")
end

--- Normalize a TLS server name as nginx normalizes $host: in lower case, and without a trailing dot.
function _M.server_name(name)
    return (gsub(lower(name or ""), "%.$", ""))
end

--- Add a trailing slash to a path, or remove the one that it has.
function _M.toggle_trailing_slash(path)
    if #path > 1 and byte(path, -1) == SLASH then
        return (sub(path, 1, -2))
    end
    return path .. "/"
end

--- Convert a binary IPv4-mapped IPv6 address to its four IPv4 bytes. Other addresses are returned unchanged.
function _M.unmapped(address)
    if #address == 16 and sub(address, 1, 12) == IPV4_IN_IPV6 then
        return (sub(address, 13))
    end
    return address
end

return _M

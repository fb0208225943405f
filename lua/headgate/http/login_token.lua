--- Recognizes the Authorization header of a Windows login. Such a login authenticates the connection, and not only the request.
local ffi = require "ffi"

local ffi_string, find, lower, match, min = ffi.string, string.find, string.lower, string.match, math.min

local _M = {}

--- The steps of a login. NTLM has a FIRST and a LAST step, which need the same connection. Any OTHER token, such as a Kerberos ticket,
-- stands alone.
_M.FIRST, _M.LAST, _M.OTHER = "first", "last", "other"

-- Prefixes, so that "nego" covers both Negotiate and Nego2.
local SCHEMES = { "ntlm", "nego", "kerberos", "credssp" }
local SCHEME_BYTES = 32
-- The message of NTLM begins within this many bytes of the header, even if SPNEGO wraps it.
local EXAMINED_BYTES = 512
local NTLM_NEGOTIATE, NTLM_AUTHENTICATE = "NTLMSSP\0\1\0\0\0", "NTLMSSP\0\3\0\0\0"

-- Indexed by the first byte of the value, which rules out Basic and Bearer without a Lua string. nginx keeps a leading tab, which a backend
-- would skip.
local MAY_BEGIN_SCHEME = ffi.new("bool[256]")
for letter in ("nNkKcC \t"):gmatch(".") do
    MAY_BEGIN_SCHEME[letter:byte()] = true
end

--- @tparam cdata data points to the unsigned bytes of the header's value
function _M.is_login(data, length)
    if length == 0 or not MAY_BEGIN_SCHEME[data[0]] then
        return false
    end
    local scheme = match(lower(ffi_string(data, min(length, SCHEME_BYTES))), "^%s*(.*)")
    for _, prefix in ipairs(SCHEMES) do
        if scheme:sub(1, #prefix) == prefix then
            return true
        end
    end
    return scheme == "" -- the scheme may follow after more white space
end

--- Call this only for a value that is_login() has accepted.
function _M.step(data, length, decode_base64)
    local token = match(ffi_string(data, min(length, EXAMINED_BYTES)), "%S%s+([%w+/]+)") or ""
    local message = decode_base64(token) or decode_base64(token:sub(1, -2)) or "" -- a cut token may end in a letter that is no whole byte
    if find(message, NTLM_AUTHENTICATE, 1, true) then
        return _M.LAST
    end
    return find(message, NTLM_NEGOTIATE, 1, true) and _M.FIRST or _M.OTHER
end

return _M

--- Reads and writes the cookies of a login.
local parser = require "headgate.pdk.cookies"

local _M = {
    --- Browsers drop a cookie whose name and value have more than 4,096 bytes.
    MAX_VALUE = 4000,
}

--- Browsers take a name with one of these prefixes only over TLS, and with the first one only from
-- the host itself.
-- @tparam table kind name, path
function _M.name(kind, r)
    if r:scheme() ~= "https" then
        return kind.name
    end
    return (kind.path == "/" and "__Host-" or "__Secure-") .. kind.name
end

--- @treturn table the values of a cookie in the request
function _M.sent(kind, r)
    local header = r.sent_cookies and tostring(r.sent_cookies) or r.get("http_cookie")
    return parser.values(header, _M.name(kind, r))
end

--- What a route does to the cookies of its backend must not reach these.
-- @tparam number seconds 0 deletes the cookie
function _M.set(kind, r, value, seconds)
    local cookie = ("%s=%s; Path=%s; Max-Age=%d; HttpOnly; SameSite=Lax%s"):format(
        _M.name(kind, r), value, kind.path, math.ceil(seconds),
        r:scheme() == "https" and "; Secure" or "")
    r:after_filters(function() r.response.add("Set-Cookie", cookie) end)
end

return _M

--- Reads and writes the cookies of a login.
local parser = require "headgate.pdk.cookies"

local concat, match, sub = table.concat, string.match, string.sub

local _M = {
    --- The name of every session cookie begins with this, or with "__Host-" and this.
    SESSION = "headgate-session-",
    --- Browsers drop a cookie whose name and value have more than 4,096 bytes.
    MAX_VALUE = 4000,
}

--- @treturn string|nil the header without the session cookies of all policies; nil if none is left
function _M.without_sessions(header)
    local kept = {}
    for cookie in parser.each(header) do
        local from = match(cookie, "^__Host%-()") or 1
        kept[#kept + 1] = sub(cookie, from, from + #_M.SESSION - 1) ~= _M.SESSION and cookie or nil
    end
    return kept[1] and concat(kept, "; ")
end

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
    return parser.values(r.get("http_cookie"), _M.name(kind, r))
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

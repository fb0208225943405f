--- Reads and writes the cookies of a login. nginx's $cookie_NAME would ignore the case of a name,
-- and take only the first match.
local concat, find, match, sub = table.concat, string.find, string.match, string.sub

local _M = {
    --- The name of every session cookie begins with this, or with "__Host-" and this.
    SESSION = "headgate-session-",
    --- Browsers drop a cookie whose name and value have more than 4,096 bytes.
    MAX_VALUE = 4000,
}

local NONE = {}
local SPACE, TAB = string.byte(" \t", 1, 2)
-- Each value costs a decryption. Browsers send several only if another host has set one.
local MAX_VALUES = 4

--- Iterate over the cookies of a header, without the white space around them.
local function each(header)
    local at = 1
    return function()
        local first = find(header, "[^; \t]", at)
        if not first then
            return nil
        end
        at = find(header, ";", first, true) or #header + 1
        local last = at - 1
        while header:byte(last) == SPACE or header:byte(last) == TAB do
            last = last - 1
        end
        return sub(header, first, last)
    end
end

--- @treturn table the first values of the cookies with exactly this name
function _M.values(header, name)
    local start, values = name .. "=", nil
    for cookie in each(header or "") do
        if sub(cookie, 1, #start) == start then
            values = values or {}
            values[#values + 1] = sub(cookie, #start + 1)
            if #values == MAX_VALUES then
                break
            end
        end
    end
    return values or NONE
end

--- @treturn string|nil the header without the session cookies of all policies; nil if none is left
function _M.without_sessions(header)
    local kept = {}
    for cookie in each(header) do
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
    return _M.values(r.get("http_cookie"), _M.name(kind, r))
end

--- @tparam number seconds 0 deletes the cookie
function _M.set(kind, r, value, seconds)
    r.response.add("Set-Cookie", ("%s=%s; Path=%s; Max-Age=%d; HttpOnly; SameSite=Lax%s"):format(
        _M.name(kind, r), value, kind.path, math.ceil(seconds),
        r:scheme() == "https" and "; Secure" or ""))
end

return _M

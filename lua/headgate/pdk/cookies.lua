--- Parses the Cookie header in linear time. nginx's $cookie_NAME is not enough: it ignores the case of names and returns only one match.
local find, sub = string.find, string.sub

local _M = {
    --- The name of every session cookie of a login begins with this, after "__Host-" or
    -- "__Secure-" if it was set over TLS.
    SESSION = "headgate-session-",
}

local NONE = {}
local SPACE, TAB = string.byte(" \t", 1, 2)
-- The maximum number of values for one cookie name, because each value may have to be decrypted.
-- Browsers send several values only if another host has set a cookie with the same name.
local MAX_VALUES = 4
-- Matches the default cookie of Gateway API's sessionPersistence, which has the same prefix as login cookies but ends in 8 hex digits
-- instead of 12. It must be kept: it holds no credential, and the load balancer needs it.
local PERSISTENCE = "^headgate%-session%-" .. ("%x"):rep(8) .. "="

--- Iterate over the cookies of a header, without the white space around them.
function _M.each(header)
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

--- Return the values of the cookies with exactly this name, up to MAX_VALUES.
function _M.values(header, name)
    local start, values = name .. "=", nil
    for cookie in _M.each(header or "") do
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
    for cookie in _M.each(header) do
        local from = cookie:match("^__Host%-()") or cookie:match("^__Secure%-()") or 1
        if sub(cookie, from, from + #_M.SESSION - 1) ~= _M.SESSION
            or find(cookie, PERSISTENCE) then
            kept[#kept + 1] = cookie
        end
    end
    return kept[1] and table.concat(kept, "; ")
end

return _M

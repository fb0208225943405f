--- Changes a response as the scope of its request says, in the order of nginx's filters.
local headers = require "headgate.filter.snippet.headers"

local find, gmatch, gsub = string.find, string.gmatch, string.gsub
local floor, lower, match = math.floor, string.lower, string.match

local _M = {}

local NONE = {}
-- add_header and expires apply to these.
local GOOD = {
    [200] = true, [201] = true, [204] = true, [206] = true, [301] = true, [302] = true,
    [303] = true, [304] = true, [307] = true, [308] = true,
}
local DAY = 86400
local UNITS = {
    [""] = 1, s = 1, m = 60, h = 3600, d = DAY, w = 7 * DAY, M = 30 * DAY, y = 365 * DAY,
}
local FIXED = {
    epoch = { "Thu, 01 Jan 1970 00:00:01 GMT", "no-cache" },
    max = { "Thu, 31 Dec 2037 23:55:55 GMT", "max-age=315360000" },
}
-- nginx compares a text that is to be replaced at each byte of the body.
local LONGEST_TEXT = 255

--- @treturn string|nil nil if a regex fails: the cookie might have needed Secure or HttpOnly
local function with_flags(re, cookie, rules)
    for _, rule in ipairs(rules) do
        local found, _, err = re.find(match(cookie, "^%s*([^=%s]*)"), rule.pattern, "jo")
        if err then
            return nil
        elseif found then
            for _, flag in ipairs(rule.remove) do
                cookie = gsub(cookie, ";%s*([^;=%s]*)[^;]*", function(name)
                    return lower(name) == flag and ""
                end)
            end
            return cookie .. rule.append
        end
    end
    return cookie
end

--- Change what the peer sent, before any filter adds to it.
function _M.received(r, scope)
    for _, name in ipairs(scope.hide or NONE) do
        ngx.header[name] = nil
    end
    local cookies = scope.cookies and ngx.header["Set-Cookie"]
    if cookies then
        local flagged = {}
        for _, cookie in ipairs(type(cookies) == "table" and cookies or { cookies }) do
            flagged[#flagged + 1] = with_flags(r.re, cookie, scope.cookies)
        end
        ngx.header["Set-Cookie"] = flagged
    end
end

local function expire(time)
    local values = FIXED[time]
    if find(time, "^[+-]?%d") then
        local seconds, past = 0, find(time, "^%-")
        for number, unit in gmatch(time, "(%d+)(%a*)") do
            seconds = math.min(seconds + number * (UNITS[unit] or 0), 2 ^ 31 - 1)
        end
        values = {
            ngx.http_time(ngx.time() + (past and -seconds or seconds)),
            past and "no-cache" or "max-age=" .. floor(seconds),
        }
    end
    if values then
        ngx.header["Expires"], ngx.header["Cache-Control"] = values[1], values[2]
    end
end

--- Fill the variables of the profile's sub_filter directives (nginxconf/tuning.go).
local function replace(r, scope)
    local types = scope.replaceTypes or NONE
    local media_type = headers.media_type(ngx.header["Content-Type"])
    if not (media_type == "text/html" or types[media_type] or types["*"])
        or ngx.header["Content-Encoding"] or not r.get("headgate_find_1") then
        return
    end
    for i, pair in ipairs(scope.replace) do
        local text = pair[1](r)
        if #text <= LONGEST_TEXT then
            ngx.var["headgate_find_" .. i], ngx.var["headgate_put_" .. i] = text, pair[2](r)
        end
    end
end

--- Change any response.
function _M.filter(r, scope)
    local good = GOOD[ngx.status]
    headers.each(r, scope, "set", headers.set)
    if good and scope.expires then
        expire(scope.expires(r))
    end
    for _, rule in ipairs(scope.add or NONE) do
        if good or rule.always then
            headers.add(r, rule)
        end
    end
    if scope.replace then
        replace(r, scope)
    end
    if scope.noLog then
        ngx.var.headgate_log = "0"
    end
end

return _M

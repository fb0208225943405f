--- Applies the response directives of an nginx configuration snippet, in the same order as nginx's own filters.
local headers = require "headgate.filter.snippet.headers"

local find, gmatch, gsub = string.find, string.gmatch, string.gsub
local floor, lower, match = math.floor, string.lower, string.match

local _M = {}

local EMPTY = {}
-- As in nginx, add_header and expires apply only to these statuses.
local SUCCESS_STATUSES = {
    [200] = true, [201] = true, [204] = true, [206] = true, [301] = true, [302] = true,
    [303] = true, [304] = true, [307] = true, [308] = true,
}
local DAY = 86400
local MAX_EXPIRES_SECONDS = 2 ^ 31 - 1
local UNIT_SECONDS = {
    [""] = 1, s = 1, m = 60, h = 3600, d = DAY, w = 7 * DAY, M = 30 * DAY, y = 365 * DAY,
}
-- The values of Expires and Cache-Control for "expires epoch" and "expires max".
local FIXED_EXPIRES = {
    epoch = { expires = "Thu, 01 Jan 1970 00:00:01 GMT", cache_control = "no-cache" },
    max = { expires = "Thu, 31 Dec 2037 23:55:55 GMT", cache_control = "max-age=315360000" },
}
-- The search text of sub_filter is limited, because nginx compares it at every byte of the body.
local MAX_SEARCH_BYTES = 255
local COOKIE_ATTRIBUTE_PATTERN = ";%s*([^;=%s]*)[^;]*"

--- @treturn string|nil the new cookie. After a regex error, nil drops the cookie, because it might have needed Secure or HttpOnly.
local function apply_cookie_flags(re, cookie, rules)
    for _, rule in ipairs(rules) do
        local cookie_name = match(cookie, "^%s*([^=%s]*)")
        local found, _, err = re.find(cookie_name, rule.pattern, "jo")
        if err then
            return nil
        elseif found then
            for _, unwanted_name in ipairs(rule.remove) do
                cookie = gsub(cookie, COOKIE_ATTRIBUTE_PATTERN, function(name)
                    if lower(name) == unwanted_name then
                        return ""
                    end
                end)
            end
            return cookie .. rule.append
        end
    end
    return cookie
end

--- Apply proxy_hide_header and proxy_cookie_flags to the backend's response, before any filter adds headers.
function _M.edit_backend_headers(r, scope)
    for _, name in ipairs(scope.hide or EMPTY) do
        r.response.hide(name)
    end
    local cookie_rules = scope.cookies
    local cookies = cookie_rules and ngx.header["Set-Cookie"]
    if not cookies then
        return
    end
    if type(cookies) ~= "table" then
        cookies = { cookies }
    end
    local new_cookies = {}
    for _, cookie in ipairs(cookies) do
        local new_cookie = apply_cookie_flags(r.re, cookie, cookie_rules)
        if new_cookie then
            new_cookies[#new_cookies + 1] = new_cookie
        end
    end
    ngx.header["Set-Cookie"] = new_cookies
end

local function set_expires(argument)
    local values = FIXED_EXPIRES[argument]
    local is_duration = find(argument, "^[+-]?%d")
    if is_duration then
        local is_negative = find(argument, "^%-")
        local seconds = 0
        for number, unit in gmatch(argument, "(%d+)(%a*)") do
            seconds = math.min(seconds + number * (UNIT_SECONDS[unit] or 0), MAX_EXPIRES_SECONDS)
        end
        if is_negative then
            values = { expires = ngx.http_time(ngx.time() - seconds), cache_control = "no-cache" }
        else
            values = { expires = ngx.http_time(ngx.time() + seconds), cache_control = "max-age=" .. floor(seconds) }
        end
    end
    if values then
        ngx.header["Expires"], ngx.header["Cache-Control"] = values.expires, values.cache_control
    end
end

--- nginx.conf has generic sub_filter directives that read their texts from the variables set here.
local function set_sub_filters(r, scope)
    local types = scope.replaceTypes or EMPTY
    local media_type = headers.media_type(ngx.header["Content-Type"])
    local type_matches = media_type == "text/html" or types[media_type] or types["*"]
    if not type_matches or ngx.header["Content-Encoding"] or not r.get("headgate_find_1") then
        return
    end
    for i, sub_filter in ipairs(scope.replace) do
        local get_search_text, get_replacement = sub_filter[1], sub_filter[2]
        local search_text = get_search_text(r)
        if #search_text <= MAX_SEARCH_BYTES then
            ngx.var["headgate_put_" .. i] = get_replacement(r)
            ngx.var["headgate_find_" .. i] = search_text
        end
    end
end

--- Apply the directives that affect every response, whether it comes from the backend or from the gateway.
function _M.filter(r, scope)
    local is_success = SUCCESS_STATUSES[ngx.status]
    headers.for_each_rule(r, scope, "set", headers.set_response_header)
    if is_success and scope.expires then
        set_expires(scope.expires(r))
    end
    for _, rule in ipairs(scope.add or EMPTY) do -- add_header
        if is_success or rule.always then
            headers.add_response_header(r, rule)
        end
    end
    if scope.replace then
        set_sub_filters(r, scope)
    end
    if scope.noLog then -- access_log off
        ngx.var.headgate_log = "0"
    end
end

return _M

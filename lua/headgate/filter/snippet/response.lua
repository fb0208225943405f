--- Applies the response directives of an nginx configuration snippet, in the same order as nginx's own filters. `scope` is the
-- snippet's block (such as a location) that applies to the request `r`.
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
    epoch = { "Thu, 01 Jan 1970 00:00:01 GMT", "no-cache" },
    max = { "Thu, 31 Dec 2037 23:55:55 GMT", "max-age=315360000" },
}
-- The search text of sub_filter is limited, because nginx compares it at every byte of the body.
local MAX_SEARCH_BYTES = 255

--- Apply the first proxy_cookie_flags rule that matches the cookie's name.
-- @treturn string|nil the new cookie. After a regex error, nil drops the cookie, because it might have needed Secure or HttpOnly.
local function with_flags(re, cookie, rules)
    for _, rule in ipairs(rules) do
        local cookie_name = match(cookie, "^%s*([^=%s]*)")
        local found, _, err = re.find(cookie_name, rule.pattern, "jo") -- the options: use the JIT, and compile only once
        if err then
            return nil
        elseif found then
            -- Remove the listed attributes, and then append the new ones, such as "; Secure". The pattern matches one attribute,
            -- either "; Name" or "; Name=value". gsub keeps the attribute if the callback returns nothing.
            for _, flag in ipairs(rule.remove) do
                cookie = gsub(cookie, ";%s*([^;=%s]*)[^;]*", function(name)
                    if lower(name) == flag then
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
        ngx.header[name] = nil
    end
    local cookies = scope.cookies and ngx.header["Set-Cookie"]
    if cookies then
        local flagged = {}
        if type(cookies) ~= "table" then -- nginx returns a single header as a string
            cookies = { cookies }
        end
        for _, cookie in ipairs(cookies) do
            local flagged_cookie = with_flags(r.re, cookie, scope.cookies)
            if flagged_cookie then
                flagged[#flagged + 1] = flagged_cookie
            end
        end
        ngx.header["Set-Cookie"] = flagged
    end
end

-- Apply the directive expires, with a value such as "1h30m", "-1" or "max".
local function set_expires(time)
    local values = FIXED_EXPIRES[time]
    if find(time, "^[+-]?%d") then
        local is_negative = find(time, "^%-")
        local seconds = 0
        for number, unit in gmatch(time, "(%d+)(%a*)") do
            seconds = math.min(seconds + number * (UNIT_SECONDS[unit] or 0), MAX_EXPIRES_SECONDS)
        end
        if is_negative then
            values = { ngx.http_time(ngx.time() - seconds), "no-cache" }
        else
            values = { ngx.http_time(ngx.time() + seconds), "max-age=" .. floor(seconds) }
        end
    end
    if values then
        ngx.header["Expires"], ngx.header["Cache-Control"] = values[1], values[2]
    end
end

--- Apply sub_filter. nginx.conf has generic sub_filter directives that read their texts from the variables set here.
-- For example, the first directive replaces $headgate_find_1 with $headgate_put_1.
local function set_sub_filters(r, scope)
    local types = scope.replaceTypes or EMPTY
    local media_type = headers.media_type(ngx.header["Content-Type"])
    -- Substitute only in HTML and in the sub_filter_types, only in uncompressed bodies, and only if nginx.conf has the variables.
    local type_matches = media_type == "text/html" or types[media_type] or types["*"]
    if not type_matches or ngx.header["Content-Encoding"] or not r.get("headgate_find_1") then
        return
    end
    -- Each pair has two templates: the search text and its replacement.
    for i, pair in ipairs(scope.replace) do
        local search, replacement = pair[1], pair[2]
        local text = search(r)
        if #text <= MAX_SEARCH_BYTES then
            ngx.var["headgate_put_" .. i] = replacement(r)
            ngx.var["headgate_find_" .. i] = text
        end
    end
end

--- Apply the directives that affect every response, whether it comes from the backend or from the gateway.
function _M.filter(r, scope)
    local is_success = SUCCESS_STATUSES[ngx.status]
    -- more_set_headers and more_clear_headers: call headers.set for each rule in scope.set, including those of the enclosing blocks.
    headers.each(r, scope, "set", headers.set)
    if is_success and scope.expires then
        set_expires(scope.expires(r))
    end
    for _, rule in ipairs(scope.add or EMPTY) do -- add_header
        if is_success or rule.always then
            headers.add(r, rule)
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

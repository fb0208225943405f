--- Matches deny prefixes, which keep a protected path from becoming public when its own rule cannot be served.
-- For example, there is a public rule for "/", and a rule for "/admin" with a login. If the second rule is dropped, for example because it
-- loses a conflict, requests for "/admin" match the public route. So that route gets the deny prefix "/admin", and rejects them.
-- The daemon computes the list (model.Closing in Go, route.closings here).
--
-- A deny prefix looks like { type = "prefix", path = "/admin", except = { { type = "prefix", path = "/admin/public" } } }. The rules in
-- `except` match the requests that it lets pass. Despite the name, the type can also be "regex".
local conditions = require "headgate.route.matching.conditions"
local matches_path = require("headgate.route.matching").covers
local loose = require "headgate.route.protection.loose"
local rewrite = require "headgate.http.rewrite"

local byte, lower, sub = string.byte, string.lower, string.sub
local ipairs, tonumber = ipairs, tonumber

local _M = {}

-- The empty table stands for nginx's own reading.
local DEFAULT_READING = {}
local STAR, LETTER_U = byte("*"), byte("u")
-- These options include "ignore letter case", as the regexes of Ingresses require. A Gateway API regex turns that off with "(?-i)".
local REGEX_OPTIONS = rewrite.REGEX_OPTIONS

--- Each deny prefix gets two more fields:
--   meets_conditions  a function(matcher) that tests the conditions on the method, headers and query; not set if there are none
--   rejecting_route   the route that a matching request gets instead of its own. It is `unavailable`, so it rejects every request.
--                     Its other fields are for diagnostics: they say that the path is protected, and by which object and rule.
function _M.build(list)
    for _, deny_prefix in ipairs(list) do
        deny_prefix.meets_conditions = conditions.compile(deny_prefix)
        for _, exception in ipairs(deny_prefix.except) do
            exception.meets_conditions = conditions.compile(exception)
        end
        deny_prefix.rejecting_route = {
            unavailable = true, protected = true, source = deny_prefix.source,
            rule = {
                type = deny_prefix.type, path = deny_prefix.path, when = conditions.describe(deny_prefix),
            },
        }
    end
    return list
end

-- `rule` is either a deny prefix or an exception. A regex error is saved in matcher.failure.
local function matches(matcher, rule, path)
    local found
    if rule.type == "regex" then
        local _, err
        found, _, err = matcher.re_find(path, rule.path, REGEX_OPTIONS)
        matcher.failure = matcher.failure or err
    else
        found = matches_path(rule, path)
    end
    return found and (not rule.meets_conditions or rule.meets_conditions(matcher))
end

--- Return the port to which the client connected. If the request has come through a Unix socket, a PROXY header supplies it.
local function port_of(get)
    local is_unix_socket = byte(get("server_addr") or "") == LETTER_U -- as in "unix:/path"; no IP address begins with "u"
    local variable = is_unix_socket and "proxy_protocol_server_port" or "server_port"
    return tonumber(get(variable) or "")
end

local function matches_loosely(matcher, rule, path, guard)
    local caseless = {
        type = rule.type, meets_conditions = rule.meets_conditions,
        path = rule.type == "regex" and loose.caseless(rule.path) or lower(rule.path),
    }
    local toggled = loose.toggled(lower(path), guard)
    return matches(matcher, caseless, lower(path)) or toggled and matches(matcher, caseless, toggled)
end

local function matches_hostname(wanted, name)
    if byte(wanted) ~= STAR then
        return name == wanted
    end
    local suffix = sub(wanted, 2)
    return name == wanted or sub(name, -#suffix) == suffix
end

local function applies(matcher, deny_prefix, path, reading)
    local matches_in_reading = reading.loose and matches_loosely or matches
    -- If the request's port is unknown, it applies (fail closed).
    if deny_prefix.port then
        local port = port_of(matcher.get)
        if port and port ~= deny_prefix.port then
            return false
        end
    end
    if deny_prefix.host then
        local name = reading.name or matcher.get("host") or ""
        if not matches_hostname(deny_prefix.host, name) then
            return false
        end
    end
    if not matches_in_reading(matcher, deny_prefix, path, reading.loose) then
        return false
    end
    for _, exception in ipairs(deny_prefix.except) do
        if matches_in_reading(matcher, exception, path, reading.loose) then
            return false
        end
    end
    return true
end

--- Return a rejecting route if a deny prefix matches the current request, or if a regex fails (fail closed).
-- @tparam table|nil reading set to test the URL as a backend might interpret it, instead of as nginx does. reading.name then replaces
--   the request's hostname, and reading.loose is the guard (see loose.lua) by which to ignore letter case and a trailing slash.
function _M.find(matcher, route, path, reading)
    -- The matcher is reused, and caches a header, the parsed query and a regex error.
    matcher.cached_variable, matcher.query, matcher.failure = false, false, false
    for _, deny_prefix in ipairs(route.closings) do
        if applies(matcher, deny_prefix, path, reading or DEFAULT_READING) or matcher.failure then
            return deny_prefix.rejecting_route
        end
    end
    return nil
end

return _M

--- Compiles the method, header and query conditions of a Gateway API rule (model.Conditions in Go) into a function.
-- That function takes the matcher of matching.lua, which reads the current request. The matcher caches the last header that was read,
-- because neighbouring rules usually test the same header.
local cookies = require "headgate.pdk.cookies"
local header_variable = require("headgate.http.text").header_variable
local span = require "headgate.ffi.span"

local concat, ipairs = table.concat, ipairs

local _M = {}

local NONE = {}
--- The ngx.re options: anchor at the start, use PCRE's JIT, and compile once. The daemon has already anchored the end.
_M.REGEX_OPTIONS = "ajo"

-- Return the value of an nginx variable, or false. matcher.header names the cached variable, and matcher.value holds its value.
-- span.of avoids copying a long value out of nginx's memory.
local function read_variable(matcher, variable)
    if matcher.header ~= variable then
        matcher.value = matcher.get(variable, span.of) or false
        matcher.header = variable
    end
    return matcher.value
end

--- Like read_variable for the Cookie header, but without headgate's session cookies. Otherwise another team on the hostname could find
-- out the cookie one character at a time, by watching which of its rules gets the request.
local function read_cookies(matcher, variable)
    if matcher.header ~= variable then
        local header = read_variable(matcher, variable)
        if header and header:find(cookies.SESSION, 1, true) then
            matcher.value = cookies.without_sessions(tostring(header)) or false
        end
    end
    return matcher.value
end

-- Return the value of a query parameter. matcher.args(name) parses the query into a table, which is cached in matcher.query.
-- That table omits all parameters with very long names except `name`. So the cache cannot be used to look up a very long name.
local function read_parameter(matcher, name)
    if not matcher.query or #name >= span.LONG then
        matcher.query = matcher.args(name)
    end
    return matcher.query[name]
end

-- Build one test. kind is "=" for equality, "" for presence, or "~" for a regex match.
local function condition(read, name, kind, wanted)
    if kind == "=" then
        return function(matcher) return read(matcher, name) == wanted end
    elseif kind == "" then
        return function(matcher) return read(matcher, name) and true end
    elseif kind ~= "~" then
        error("unknown comparison " .. tostring(kind), 0)
    end
    return function(matcher)
        -- matcher.failure holds the error of an earlier regex. The request will then be rejected, so run no further regexes.
        local value = not matcher.failure and read(matcher, name)
        if not value then
            return false
        end
        local found, _, err = matcher.re_find(value, wanted, _M.REGEX_OPTIONS)
        matcher.failure = err or false
        return found ~= nil
    end
end

--- Combine two tests with AND; a may be nil. We nest closures instead of keeping a list, because LuaJIT compiles short loops badly.
local function both(a, b)
    if not a then
        return b
    end
    return function(matcher)
        if not a(matcher) then
            return false
        end
        return b(matcher) or false
    end
end

--- @tparam table rule from the daemon. A header or query condition is { name, kind, value as the user wrote it }.
--   An optional fourth element replaces the value for matching, for example with a regex whose end is anchored.
-- @treturn function|nil function(matcher) reports whether all conditions hold; nil if the rule has no conditions
function _M.compile(rule)
    local holds = rule.method and condition(read_variable, "request_method", "=", rule.method)
    for _, header_match in ipairs(rule.headers or NONE) do
        local name, kind = header_match[1], header_match[2]
        local wanted = header_match[4] or header_match[3]
        -- HTTP/3 has no Host header, so use $headgate_host, which has the requested host for every protocol.
        local variable = name == "host" and "headgate_host" or header_variable(name)
        local read = variable == "http_cookie" and read_cookies or read_variable
        holds = both(holds, condition(read, variable, kind, wanted))
    end
    for _, query_match in ipairs(rule.query or NONE) do
        local name, kind = query_match[1], query_match[2]
        local wanted = query_match[4] or query_match[3]
        holds = both(holds, condition(read_parameter, name, kind, wanted))
    end
    return holds
end

--- Describe the conditions of a rule as text, such as "method GET, header version=2".
function _M.describe(rule)
    local parts = { rule.method and "method " .. rule.method }
    -- The elements 1 to 3 of a condition are joined, so { "version", "=", "2" } becomes version=2.
    for _, header_match in ipairs(rule.headers or NONE) do
        parts[#parts + 1] = "header " .. concat(header_match, "", 1, 3)
    end
    for _, query_match in ipairs(rule.query or NONE) do
        parts[#parts + 1] = "query " .. concat(query_match, "", 1, 3)
    end
    return concat(parts, ", ")
end

return _M

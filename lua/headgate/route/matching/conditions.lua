--- The conditions of a rule beside its path (model.Conditions). Each is a function of the matcher
-- (matching.lua), which remembers what was last read of the request: neighbouring rules mostly ask
-- for the same header.
local cookies = require "headgate.pdk.cookies"
local header_variable = require("headgate.http.text").header_variable
local span = require "headgate.ffi.span"

local concat, ipairs = table.concat, ipairs

local _M = {}

local NONE = {}
--- Anchored, compiled by the JIT of PCRE, once. The daemon has anchored the end.
_M.REGEX_OPTIONS = "ajo"

local function read_variable(m, variable)
    if m.header ~= variable then
        m.header, m.value = variable, m.get(variable, span.of) or false
    end
    return m.value
end

--- A match must not see the session of a login. Otherwise another team on the hostname could find
-- out the cookie one character at a time, by watching which of its rules gets the request.
local function read_cookies(m, variable)
    if m.header ~= variable then
        local header = read_variable(m, variable)
        if header and header:find(cookies.SESSION, 1, true) then
            m.value = cookies.without_sessions(tostring(header)) or false
        end
    end
    return m.value
end

local function read_parameter(m, name)
    if not m.query or #name >= span.LONG then
        m.query = m.args(name)
    end
    return m.query[name]
end

local function condition(read, name, kind, wanted)
    if kind == "=" then
        return function(m) return read(m, name) == wanted end
    elseif kind == "" then
        return function(m) return read(m, name) and true end
    elseif kind ~= "~" then
        error("unknown comparison " .. tostring(kind), 0)
    end
    return function(m)
        local value = not m.failure and read(m, name)
        if not value then
            return false
        end
        local found, _, err = m.re_find(value, wanted, _M.REGEX_OPTIONS)
        m.failure = err or false
        return found ~= nil
    end
end

--- Closures instead of a list: LuaJIT compiles short loops badly.
local function both(a, b)
    return a and function(m) return a(m) and b(m) or false end or b
end

--- @tparam table rule as it was pushed
-- @treturn function|nil function(matcher) reports whether all conditions hold; nil without any
function _M.compile(rule)
    local holds = rule.method and condition(read_variable, "request_method", "=", rule.method)
    for _, h in ipairs(rule.headers or NONE) do
        -- HTTP/3 has no Host header.
        local variable = h[1] == "host" and "headgate_host" or header_variable(h[1])
        local read = variable == "http_cookie" and read_cookies or read_variable
        holds = both(holds, condition(read, variable, h[2], h[4] or h[3]))
    end
    for _, q in ipairs(rule.query or NONE) do
        holds = both(holds, condition(read_parameter, q[1], q[2], q[4] or q[3]))
    end
    return holds
end

--- The conditions of a pushed rule, as model.Conditions.String writes them.
function _M.describe(rule)
    local parts = { rule.method and "method " .. rule.method }
    for _, h in ipairs(rule.headers or NONE) do
        parts[#parts + 1] = "header " .. concat(h, "", 1, 3)
    end
    for _, q in ipairs(rule.query or NONE) do
        parts[#parts + 1] = "query " .. concat(q, "", 1, 3)
    end
    return concat(parts, ", ")
end

return _M

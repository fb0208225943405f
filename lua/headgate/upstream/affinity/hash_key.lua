--- Builds the key of a consistent hash from literals and nginx variables.
local buffer = require "string.buffer"

local header_variable = require("headgate.http.text").header_variable
local span = require "headgate.ffi.span"

local ipairs = ipairs

local _M = {}
local mt = { __index = _M }

-- How nginx names what the parts name.
local VARIABLES = {
    variable = function(name) return name end,
    header = header_variable,
    cookie = function(name) return "cookie_" .. name end,
    argument = function(name) return "arg_" .. name end,
}

--- @tparam table parts list of {kind, name}: "literal", "variable", "header", "cookie", "argument"
-- @tparam function get see variable.lua
-- @tparam boolean|nil always true gives a key to requests that have none of the values, too
-- @treturn table with read(); an error for a kind that is not known
function _M.new(parts, get, always)
    local self = { get = get, count = #parts, literals = {}, variables = {}, always = always }
    for i, part in ipairs(parts) do
        local kind, name = part[1], part[2]
        if kind == "literal" then
            self.literals[i] = name
        else
            local variable = VARIABLES[kind] or error("a hash of an unknown kind")
            self.variables[i] = variable(name)
        end
    end
    return setmetatable(self, mt)
end

local key = buffer.new()

--- Read the key of the present request.
-- @return text (span.lua) that lasts until the next call; nil when the request has none of the
--   values
function _M:read()
    local get, variables, found = self.get, self.variables, self.always
    if self.count == 1 and variables[1] then
        local value = get(variables[1], span.of)
        return value and #value > 0 and value or found and "" or nil
    end
    key:reset()
    for i = 1, self.count do
        local value = variables[i] and (get(variables[i], span.of) or "")
        found = found or value and #value > 0
        span.put(key, value or self.literals[i])
    end
    return found and span.from(key) or nil
end

return _M

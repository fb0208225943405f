--- Reads the header Cookie in linear time. nginx's $cookie_NAME would ignore the case of a name,
-- and take only the first match.
local find, sub = string.find, string.sub

local _M = {}

local NONE = {}
local SPACE, TAB = string.byte(" \t", 1, 2)
-- Each value may cost a decryption. Browsers send several only if another host has set one.
local MAX_VALUES = 4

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

--- @treturn table the first values of the cookies with exactly this name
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

return _M

--- Reads JSON that comes from a client or a provider.
local cjson = require("cjson.safe").new()

local _M = {}

cjson.decode_invalid_numbers(false)
cjson.decode_max_depth(32)

--- cjson.null is true in Lua, so a null would pass for a value. Lists close their gaps.
local function remove_nulls(object)
    local length, kept = #object, 0
    for key, value in pairs(object) do
        if value == cjson.null then
            object[key] = nil
        elseif type(value) == "table" then
            remove_nulls(value)
        end
    end
    for i = 1, length do
        local value = object[i]
        if value ~= nil then
            kept = kept + 1
            object[i] = nil
            object[kept] = value
        end
    end
    return object
end

--- @treturn table|nil the object without its nulls; nil if the text is anything else
function _M.object(text)
    -- cjson takes a zero byte for the end of the text.
    local object = text:find("^%s*{") and not text:find("\0", 1, true) and cjson.decode(text)
    return object and remove_nulls(object) or nil
end

return _M

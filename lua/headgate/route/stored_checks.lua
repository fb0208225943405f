--- Puts large checks of policies back into the routes that use them. The daemon pushes such a check
-- once, as a setting, and a route has only references to its entries (gateway/filter/stored.go).
local _M = {}

local NONE = {}

-- The decoded settings by name. One stays here as long as a route uses it.
local decoded_by_name = setmetatable({}, { __mode = "v" })

local function read(o, name)
    local stored = decoded_by_name[name]
    if not stored then
        local hash = o.dict:get("setting/" .. name)
        local body = hash and o.dict:get("body/" .. hash) or error("a policy is missing", 0)
        stored = assert(o.decode(body))
        decoded_by_name[name] = stored
    end
    return stored
end

--- Filters prepare their settings in place, so each route needs its own copy. Lists of strings,
-- which make up most of a large check, are never changed and stay shared.
local function copy(value)
    if type(value) ~= "table" or type(value[1]) == "string" then
        return value
    end
    local result = {}
    for key, inner in pairs(value) do
        result[key] = key == "except" and inner or copy(inner)
    end
    return result
end

--- The nth reference to a setting stands for its nth entry. It adds the fields that differ from
-- route to route, such as the owner.
local function resolve_list(o, list)
    local counts = {}
    for i, reference in ipairs(list) do
        local name = reference.stored
        if name then
            local stored = read(o, name)
            counts[name] = (counts[name] or 0) + 1
            list[i] = setmetatable(copy(stored.list[counts[name]]), { keeps_alive = stored })
            for key, value in pairs(reference) do
                list[i][key] = value
            end
        end
    end
end

--- Resolve the references of a pushed route in place. It raises an error if a setting is missing.
-- @tparam table o dict: of the state; decode: of JSON
function _M.resolve(o, pushed)
    local steps = pushed and pushed.stepped and pushed.stepped.steps
    if steps and steps.stored then
        steps.stored = nil -- it is no filter, but makes workers of release 0.3 close the route
        for _, conf in pairs(steps) do
            resolve_list(o, conf.list or NONE)
        end
    end
end

return _M

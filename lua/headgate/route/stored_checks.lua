--- Resolves references to large access checks. To avoid repeating such a check in every route, the daemon pushes it once, as a named
-- setting. Routes contain only references of the form { stored = name } (see gateway/filter/stored.go).
local _M = {}

local NONE = {}

-- A weak cache of decoded settings, by name. An entry stays as long as a route uses it.
local decoded_by_name = setmetatable({}, { __mode = "v" })

local function load_setting(deps, name)
    local stored = decoded_by_name[name]
    if not stored then
        -- The dict maps a setting's name to the hash of its JSON, and that hash to the JSON itself.
        local hash = deps.dict:get("setting/" .. name)
        local body = hash and deps.dict:get("body/" .. hash)
        if not body then
            error("a policy is missing", 0)
        end
        stored = assert(deps.decode(body))
        decoded_by_name[name] = stored
    end
    return stored
end

--- Filters prepare their settings in place, so each route needs its own copy. Lists of strings, which make up most of a large check, are
-- never changed and stay shared.
local function copy(value)
    if type(value) ~= "table" or type(value[1]) == "string" then
        return value
    end
    local result = {}
    for key, inner in pairs(value) do
        -- A policy's `except` list stays shared too.
        result[key] = key == "except" and inner or copy(inner)
    end
    return result
end

--- Replace the references in a list of checks. A setting may hold several checks: the first reference with its name means its first check,
-- the second reference its second check, and so on. A reference also carries the fields that differ between routes, such as the owner.
-- These are copied into the check.
local function resolve_list(deps, list)
    local counts = {}
    for i, reference in ipairs(list) do
        local name = reference.stored
        if name then
            local stored = load_setting(deps, name)
            counts[name] = (counts[name] or 0) + 1
            local check = copy(stored.list[counts[name]])
            -- The metatable only holds a reference to the setting, which keeps it in the weak cache.
            list[i] = setmetatable(check, { keeps_alive = stored })
            for key, value in pairs(reference) do
                list[i][key] = value
            end
        end
    end
end

--- Raises an error if a setting is missing.
function _M.resolve(deps, pushed)
    -- In the daemon's JSON, a route with filters is nested under "stepped", and "steps" holds the filters by name.
    local filters = pushed and pushed.stepped and pushed.stepped.steps
    if filters and filters.stored then
        -- `filters.stored` is no real filter, but a marker for a route that has references.
        filters.stored = nil
        for _, conf in pairs(filters) do
            resolve_list(deps, conf.list or NONE)
        end
    end
end

return _M

--- Describes the access checks of a route as a set of strings, with one string per check. Equal checks give equal strings.
-- So we can tell whether a request that has passed the checks of one route has also passed the checks of another route.
--
-- For example, if /admin has the set { login, allow-list } and /docs has { login }, a request that was admitted to /admin has also
-- passed the checks of /docs, but not the other way round.
--
-- The checks come from these fields of a route:
--   steps        the settings of its filters, by name
--   steps.auth   authentication by Ingress annotations; `any` is true for "satisfy any"
--   steps.rules  its nginx snippet; `restricts` is true if the snippet rejects some requests
--   clients      the name of its IP allow-list
--   closings     its deny prefixes, which are paths that another rule protects
local filter_list = require "headgate.route.filter_list"

local concat, format, sort = table.concat, string.format, table.sort
local ipairs, pairs, tostring, type = ipairs, pairs, tostring, type

local _M = {}

local NONE = {}
local CLOSED = { closed = true }
-- This entry marks a route with deny prefixes or with a snippet's deny rules. Such "bans" depend on the path, so they cannot be
-- compared as strings. The caller must evaluate them for each path.
local BANS = "bans"

--- Serialize a value canonically, so that equal values give equal strings.
-- @tparam table ignored set of the fields that do not change who is admitted
local function serialize(value, ignored)
    if type(value) ~= "table" then
        return format("%q", tostring(value))
    elseif value.stored then
        return value.stored -- a large check is pushed separately, under this name, which contains a hash of its content
    end
    local parts = {}
    for key, inner in pairs(value) do
        if not ignored[key] then
            parts[#parts + 1] = key .. "=" .. serialize(inner, ignored)
        end
    end
    sort(parts)
    return "{" .. concat(parts, ",") .. "}"
end

--- Return a function(conf, route) that returns one string for each check of a filter. A filter may supply its own function.
local function new_describer(filter)
    local ignored = { owner = true } -- a policy is the same check, whoever has attached it
    local custom_describer = filter.handler.checks
    local part = filter.handler.part -- if set, the module handles only this field of the filter's settings
    for _, field in ipairs(filter.ignored or NONE) do
        ignored[field] = true
    end
    local function describe(value) return serialize(value, ignored) end
    return function(conf, route)
        if part then
            conf = conf[part]
        end
        if conf then
            -- A filter's own describer gets `describe` as a helper. `describe` itself ignores the further arguments.
            local describer = custom_describer or describe
            return describer(conf, route, describe)
        end
    end
end

-- Maps the name of a filter to its describing functions. An unknown filter counts as one check that consists of all its settings.
local DESCRIBERS = {}
local UNKNOWN_FILTER_DESCRIBERS = { function(conf) return serialize(conf, NONE) end }
for _, filter in ipairs(filter_list) do
    DESCRIBERS[filter.name] = DESCRIBERS[filter.name] or {}
    if filter.check then -- filters that are no access checks keep an empty list
        table.insert(DESCRIBERS[filter.name], new_describer(filter))
    end
end

--- Return a list with one string for each check of the filter `name`, whose settings on the route are `conf`.
local function describe_checks(name, conf, route)
    local texts = {}
    for _, describer in ipairs(DESCRIBERS[name] or UNKNOWN_FILTER_DESCRIBERS) do
        for _, check in ipairs({ describer(conf, route) }) do
            texts[#texts + 1] = check
        end
    end
    if name ~= "auth" or not conf.any then
        return texts
    end
    -- With "satisfy any", passing one alternative is enough, so all alternatives together form a single check.
    local snippet = route.steps.rules or NONE
    -- Add the alternatives that admit a client by its IP address, including the allow and deny rules of a snippet.
    -- They become named fields of the list, which serialize() writes along with its elements.
    texts.byAddress = conf.byAddress
    texts.clients = route.clients
    if snippet.restricts then
        texts.lists = snippet.id
    end
    return { serialize(texts, NONE) }
end

-- Routes with the same checks share one set.
local shared_sets = setmetatable({}, { __mode = "v" })

--- Make the set for a route as the daemon has pushed it. Call this before the filters prepare their settings, which changes them.
-- @treturn table|nil nil if it has no check
function _M.build(route)
    local filters = route.steps or NONE
    local set = {}
    local descriptions = {}
    for name, conf in pairs(filters) do
        for _, check in ipairs(describe_checks(name, conf, route)) do
            descriptions[#descriptions + 1] = name .. " " .. check
        end
    end
    -- With "satisfy any", the allow-list is already part of the authentication check.
    if route.clients and not (filters.auth or NONE).any then
        descriptions[#descriptions + 1] = route.clients
    end
    if route.closings or (filters.rules or NONE).restricts then
        descriptions[#descriptions + 1] = BANS
    end
    -- The app-root redirect has replaced a protected rule for "/". This entry stands for that rule's checks.
    if (filters.redirect or NONE).hidesChecks then
        descriptions[#descriptions + 1] = "hidden by app-root"
    end
    if #descriptions == 0 then
        return nil
    end
    sort(descriptions)
    for _, check in ipairs(descriptions) do
        set[check] = true
    end
    local name = concat(descriptions, "\n")
    set = shared_sets[name] or set
    shared_sets[name] = set
    return set
end

--- Return the set of a route. A closed route, which rejects all requests, has a check that no request can pass.
function _M.of(route)
    if route.unavailable == true then
        return CLOSED
    end
    return route.checks or NONE
end

--- Report whether a set has bans. cover() ignores them, so the caller must then evaluate them for the request's path.
function _M.has_bans(set)
    return set[BANS] == true
end

--- Report whether the set `passed` includes every check of the set `required`, apart from bans.
function _M.cover(passed, required)
    for check in pairs(required) do
        if not passed[check] and check ~= BANS then
            return false
        end
    end
    return true
end

return _M

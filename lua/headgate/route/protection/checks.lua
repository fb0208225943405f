--- Describes the access checks of a route as a set of strings, with one string per check. Equal checks give equal strings.
-- So we can tell whether a request that has passed the checks of one route has also passed the checks of another route.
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
        return value.stored -- a hash of the content: see route/stored_checks.lua
    end
    local parts = {}
    for key, inner in pairs(value) do
        parts[#parts + 1] = not ignored[key] and key .. "=" .. serialize(inner, ignored) or nil
    end
    sort(parts)
    return "{" .. concat(parts, ",") .. "}"
end

--- Return a function(conf, route) that returns one string for each check of a filter. A filter may supply its own function.
local function new_describer(filter)
    local ignored = { owner = true } -- a policy is the same check, whoever has attached it
    local custom_describer = filter.handler.checks
    local part = filter.handler.part
    for _, field in ipairs(filter.ignored or NONE) do
        ignored[field] = true
    end
    local function describe(value) return serialize(value, ignored) end
    return function(conf, route)
        if part then
            conf = conf[part]
        end
        if conf then
            return (custom_describer or describe)(conf, route, describe)
        end
    end
end

-- Maps the name of a filter to its describing functions. An unknown filter counts as one check that consists of all its settings.
local FILTERS, UNKNOWN = {}, { function(conf) return serialize(conf, NONE) end }
for _, filter in ipairs(filter_list) do
    local list = FILTERS[filter.name] or {}
    FILTERS[filter.name], list[#list + 1] = list, filter.check and new_describer(filter) or nil
end

local function describe_checks(name, conf, route)
    local texts = {}
    for _, checks in ipairs(FILTERS[name] or UNKNOWN) do
        for _, check in ipairs({ checks(conf, route) }) do
            texts[#texts + 1] = check
        end
    end
    if name ~= "auth" or not conf.any then
        return texts
    end
    -- With "satisfy any", passing one alternative is enough, so all alternatives together form a single check.
    local snippet = route.steps.rules or NONE
    texts.byAddress, texts.clients = conf.byAddress, route.clients
    texts.lists = snippet.restricts and snippet.id or nil
    return { serialize(texts, NONE) }
end

-- Routes with the same checks share one set.
local shared_sets = setmetatable({}, { __mode = "v" })

--- Make the set for a pushed route. Its filters must not have been prepared yet.
-- @treturn table|nil nil if it has no check
function _M.build(route)
    local filters, set, all = route.steps or NONE, {}, {}
    for name, conf in pairs(filters) do
        for _, check in ipairs(describe_checks(name, conf, route)) do
            all[#all + 1] = name .. " " .. check
        end
    end
    all[#all + 1] = not (filters.auth or NONE).any and route.clients or nil
    all[#all + 1] = (route.closings or (filters.rules or NONE).restricts) and BANS or nil
    all[#all + 1] = (filters.redirect or NONE).hidesChecks and "hidden by app-root" or nil
    if #all == 0 then
        return nil
    end
    sort(all)
    for _, check in ipairs(all) do
        set[check] = true
    end
    local name = concat(all, "\n")
    set = shared_sets[name] or set
    shared_sets[name] = set
    return set
end

--- Return the set of a route. A closed route, which rejects all requests, has a check that no request can pass.
function _M.of(route)
    return route.unavailable == true and CLOSED or route.checks or NONE
end

--- Does a set have bans, which cover() leaves out?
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

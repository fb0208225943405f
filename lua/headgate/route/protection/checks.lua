--- Says what the checks of a route are, so that those of two routes can be compared. They are a set
-- of texts, one for each check that a request must pass.
local filter_list = require "headgate.route.filter_list"

local concat, format, sort = table.concat, string.format, table.sort
local ipairs, pairs, tostring, type = ipairs, pairs, tostring, type

local _M = {}

local NONE = {}
local CLOSED = { closed = true }
-- Stands for deny prefixes and the bans of snippets. They depend on the path, so they are run on
-- it.
local BANS = "bans"

--- Write a pushed value so that equal ones give equal texts.
-- @tparam table ignored set of the fields that do not change who is admitted
local function text(value, ignored)
    if type(value) ~= "table" then
        return format("%q", tostring(value))
    elseif value.stored then
        return value.stored -- a hash of the content: see route/stored_checks.lua
    end
    local parts = {}
    for key, inner in pairs(value) do
        parts[#parts + 1] = not ignored[key] and key .. "=" .. text(inner, ignored) or nil
    end
    sort(parts)
    return "{" .. concat(parts, ",") .. "}"
end

--- Make function(conf, route), which gives the texts of the checks of one filter of order.lua.
local function checks_of(filter)
    local ignored = { owner = true } -- a policy is the same check, whoever has attached it
    local own = filter.handler.checks
    local part = filter.handler.part
    for _, field in ipairs(filter.ignored or NONE) do
        ignored[field] = true
    end
    local function describe(value) return text(value, ignored) end
    return function(conf, route)
        if part then
            conf = conf[part]
        end
        if conf then
            return (own or describe)(conf, route, describe)
        end
    end
end

-- Those functions by the name on the wire. An unknown filter is one check with all its settings.
local FILTERS, UNKNOWN = {}, { function(conf) return text(conf, NONE) end }
for _, filter in ipairs(filter_list) do
    local list = FILTERS[filter.name] or {}
    FILTERS[filter.name], list[#list + 1] = list, filter.check and checks_of(filter) or nil
end

local function texts_of(name, conf, route)
    local texts = {}
    for _, checks in ipairs(FILTERS[name] or UNKNOWN) do
        for _, check in ipairs({ checks(conf, route) }) do
            texts[#texts + 1] = check
        end
    end
    if name ~= "auth" or not conf.any then
        return texts
    end
    -- With "satisfy any", the ways to be admitted are one check together.
    local snippet = route.steps.rules or NONE
    texts.byAddress, texts.clients = conf.byAddress, route.clients
    texts.lists = snippet.restricts and snippet.id or nil
    return { text(texts, NONE) }
end

-- Routes with the same checks share one set.
local known = setmetatable({}, { __mode = "v" })

--- Make the set for a pushed route. Its filters must not have been prepared yet.
-- @treturn table|nil nil if it has no check
function _M.build(route)
    local steps, set, all = route.steps or NONE, {}, {}
    for name, conf in pairs(steps) do
        for _, check in ipairs(texts_of(name, conf, route)) do
            all[#all + 1] = name .. " " .. check
        end
    end
    all[#all + 1] = not (steps.auth or NONE).any and route.clients or nil
    all[#all + 1] = (route.closings or (steps.rules or NONE).restricts) and BANS or nil
    all[#all + 1] = (steps.redirect or NONE).hidesChecks and "hidden by app-root" or nil
    if #all == 0 then
        return nil
    end
    sort(all)
    for _, check in ipairs(all) do
        set[check] = true
    end
    local name = concat(all, "\n")
    set = known[name] or set
    known[name] = set
    return set
end

--- The checks of a route of the router. One that is closed has a check that nobody passes.
function _M.of(route)
    return route.unavailable == true and CLOSED or route.checks or NONE
end

--- Does a set have bans, which cover() leaves out?
function _M.has_bans(set)
    return set[BANS] == true
end

--- Has a request that passed one set of checks passed the other one, too?
function _M.cover(passed, wanted)
    for check in pairs(wanted) do
        if not passed[check] and check ~= BANS then
            return false
        end
    end
    return true
end

return _M

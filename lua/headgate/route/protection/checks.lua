--- Describes the access checks of a route as a set of strings, with one string per check. Equal checks give equal strings.
-- So we can tell whether a request that has passed the checks of one route has also passed the checks of another route.
local filter_list = require "headgate.route.filter_list"

local concat, format, sort = table.concat, string.format, table.sort
local ipairs, pairs, tostring, type = ipairs, pairs, tostring, type

local _M = {}

local NONE = {}
-- The set of a closed route, which rejects every request. No other route has the check "closed", so no request has ever passed it.
local CLOSED = { closed = true }
-- Deny rules, such as a snippet's "location /admin { deny all; }", give a different result for each path. Passing them for one path proves
-- nothing about another path, so they are not compared. A route with any deny rules just has this marker in its set.
local HAS_DENY_RULES = "bans"
-- A route blocks its path with a fixed response of one of these statuses. It forwards nothing, so no forwarded request has passed BLOCKED.
local BLOCKED, BLOCKING_STATUSES = "blocked", { [401] = true, [403] = true, [404] = true }

--- Serialize a value canonically. `ignored` is the set of fields that do not change who is admitted.
local function serialize(value, ignored)
    if type(value) ~= "table" then
        return format("%q", tostring(value))
    elseif value.stored then
        -- The daemon pushes a large check as a separate object, and value.stored is that object's name. The name contains a hash of the
        -- content, so equal checks have equal names.
        return value.stored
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

--- Return the "describer" of one filter module: a function(conf, route) that turns the filter's settings into one string for each check. By
-- default, all settings together are one check.
local function new_describer(filter)
    local custom_describer = filter.handler.checks
    -- Several modules can share the settings of one filter.
    local part = filter.handler.part
    -- The setting `owner` says whether a policy is attached to the Gateway or to the route. Ignore it, because the check is the same.
    local ignored = { owner = true }
    for _, field in ipairs(filter.ignored or NONE) do
        ignored[field] = true
    end
    local function serialize_settings(value) return serialize(value, ignored) end
    return function(conf, route)
        if part then
            conf = conf[part]
        end
        if not conf then
            return
        end
        if custom_describer then
            return custom_describer(conf, route, serialize_settings)
        end
        return serialize_settings(conf)
    end
end

-- Maps the name of a filter to a list of describers, with one for each module of the filter. An unknown filter counts as one check that
-- consists of all its settings.
local DESCRIBERS = {}
local UNKNOWN_FILTER_DESCRIBERS = { function(conf) return serialize(conf, NONE) end }
for _, filter in ipairs(filter_list) do
    DESCRIBERS[filter.name] = DESCRIBERS[filter.name] or {}
    if filter.check then -- filters that are no access checks keep an empty list
        table.insert(DESCRIBERS[filter.name], new_describer(filter))
    end
end

--- Describe authentication with the annotation "satisfy: any". A client then needs only one of several alternatives, for example a
-- password or an allowed client IP. We cannot tell which one the client has passed, so all alternatives together are a single check.
-- @tparam table alternatives has one description for each authentication method, and is modified
local function describe_satisfy_any(alternatives, auth, route)
    alternatives.byAddress = auth.byAddress
    alternatives.clients = route.clients
    -- A snippet that rejects requests may have allow and deny directives, which are IP lists too. The snippet's ID stands for them.
    local snippet = route.steps.rules or NONE
    if snippet.restricts then
        alternatives.lists = snippet.id
    end
    return serialize(alternatives, NONE)
end

local function describe_checks(name, conf, route)
    local descriptions = {}
    for _, describer in ipairs(DESCRIBERS[name] or UNKNOWN_FILTER_DESCRIBERS) do
        for _, description in ipairs({ describer(conf, route) }) do
            descriptions[#descriptions + 1] = description
        end
    end
    if name == "auth" and conf.any then
        return { describe_satisfy_any(descriptions, conf, route) }
    end
    return descriptions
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
    -- With "satisfy: any", the allow-list is already part of the authentication check.
    local allow_list_name = route.clients
    local satisfies_any = (filters.auth or NONE).any
    if allow_list_name and not satisfies_any then
        descriptions[#descriptions + 1] = allow_list_name
    end
    local deny_prefixes = route.closings
    local snippet = filters.rules or NONE
    if deny_prefixes or snippet.restricts then
        descriptions[#descriptions + 1] = HAS_DENY_RULES
    end
    -- Suppose that "/" needs a login and /public does not. A request for /public/..;/ must be rejected, because a backend may read its path
    -- as "/". But the annotation app-root replaces the route for "/" with a redirect, which has no checks. So if the replaced route had
    -- checks (hidesChecks), give the redirect a made-up check instead.
    if (filters.redirect or NONE).hidesChecks then
        descriptions[#descriptions + 1] = "hidden by app-root"
    end
    local status = (filters.respond or NONE).status
    if BLOCKING_STATUSES[status] then
        descriptions[#descriptions + 1] = BLOCKED
    end
    if #descriptions == 0 then
        return nil
    end
    sort(descriptions)
    for _, check in ipairs(descriptions) do
        set[check] = true
    end
    local sharing_key = concat(descriptions, "\n")
    if set[BLOCKED] then
        set[BLOCKED] = status
        sharing_key = sharing_key .. "\n" .. status
    end
    set = shared_sets[sharing_key] or set
    shared_sets[sharing_key] = set
    return set
end

function _M.of(route)
    local is_closed = route.unavailable == true -- this field can also hold a string, which does not mean that the route is closed
    if is_closed then
        return CLOSED
    end
    return route.checks or NONE
end

--- Report whether a set has deny rules. includes() ignores them, so the caller must then evaluate them for the request's path.
function _M.has_deny_rules(set)
    return set[HAS_DENY_RULES] == true
end

function _M.is_blocked(set)
    return set[BLOCKED] ~= nil
end

function _M.is_not_found(set)
    return set[BLOCKED] == 404
end

-- These filters restrict how a client may use a path, but not who may use it.
local LIMITS_AND_FIREWALL = { limits = true, policy_limits = true, inspection = true }

--- @tparam boolean|nil only_access if true, a rate limit or ModSecurity need not have been passed
function _M.includes(passed, required, only_access)
    for check in pairs(required) do
        if not passed[check] and check ~= HAS_DENY_RULES and not (only_access and LIMITS_AND_FIREWALL[check:match("^%S*")]) then
            return false
        end
    end
    return true
end

return _M

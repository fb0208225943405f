--- Compiles the filters of a route (route.steps) into a "plan", which has one function per hook. filters.lua calls these functions
-- for each request. A worker builds the plan when the route receives its first request.
--
-- The "owner" of a filter is the place where it was configured: the host's configuration, a Gateway, a ListenerSet or the route.
-- Owners are numbered in that order, from access.CONFIGURATION (1) to access.ROUTE (4).
local access = require "headgate.route.access"
local chain = require "headgate.route.chain"
local entry = require "headgate.route.entry"

local _M = {}

-- A hook is a point in a request's life at which filters can act. For example, "choose" runs before the backend is chosen, and "header"
-- runs for the response headers. For each hook below, the filters run in one fixed order (filter/order.lua).
-- The hooks of access checks are not listed, because access.lua orders them by owner.
local HOOKS = {
    "arrived", "first", "target", "choose", "send", "ready", "error", "received", "header", "body",
    "log", "refuses",
}
-- These filters implement Ingress annotations. A Gateway API route can get them only from the host's configuration.
local ANNOTATION_FILTERS = { auth = true, rules = true, limits = true }

--- Return the owner of annotation-style settings. An Ingress can override defaults such as globalAuth, so the route owns them.
-- An HTTPRoute cannot override them, so the host's configuration owns them.
local function owner_of_annotations(route)
    -- route.made_by describes the object that defines the route. Its first element is the object's kind.
    local is_ingress = not route.made_by or route.made_by[1] == "Ingress"
    return is_ingress and access.ROUTE or access.CONFIGURATION
end

--- Split the settings of a filter by their owners. The daemon sends the checks of all EdgePolicies in one list, conf.list, sorted by
-- owner. The filter is built once for each owner's part of that list. For example, one check from a Gateway's policy and two from the
-- route's policies make two parts. is_from_policy is true for a part that comes from policies.
-- @treturn table list of { owner, conf, is_from_policy }
local function split_by_owner(name, conf, route)
    -- Settings that do not come from policies have a single owner.
    local from_policies = conf.list and conf.list[1] and conf.list[1].policy
    if not from_policies then
        local owner = ANNOTATION_FILTERS[name] and owner_of_annotations(route) or access.ROUTE
        return { { owner = owner, conf = conf } }
    end
    local parts = {}
    for _, check in ipairs(conf.list) do
        local owner = check.owner or access.ROUTE
        assert(owner >= access.CONFIGURATION and owner <= access.ROUTE, "unknown owner of a check")
        if #parts == 0 or parts[#parts].owner ~= owner then
            parts[#parts + 1] = { owner = owner, conf = { list = {} }, is_from_policy = true }
        end
        table.insert(parts[#parts].conf.list, check)
    end
    return parts
end

--- List the filters of a route. An unknown filter raises an error (fail closed), because it may be an access check.
-- @treturn table list of { hooks, owner, conf, is_from_policy }
local function filters_of(kinds, route)
    local filters = {}
    local known = {}
    for _, kind in ipairs(kinds) do
        local conf = route.steps[kind.name]
        -- A filter may consist of several modules. A module with a `part` runs only if the settings contain that field.
        if conf and (not kind.part or conf[kind.part]) then
            known[kind.name] = true
            for _, filter in ipairs(split_by_owner(kind.name, conf, route)) do
                filter.hooks = kind.hooks
                filters[#filters + 1] = filter
            end
        end
    end
    for name in pairs(route.steps) do
        if not known[name] then
            error("unknown step " .. name, 0)
        end
    end
    return filters
end

--- Record the policies that have an `except` list, which exempts requests such as GET /health from the policy's checks.
-- Every check of a policy carries the same list, so we keep only the first check.
local function add_exceptions(plan, checks)
    for _, check in ipairs(checks) do
        if check.except and not plan.exceptions_by_policy then
            plan.exceptions_by_policy = {}
        end
        if check.except and not plan.exceptions_by_policy[check.policy] then
            plan.exceptions_by_policy[check.policy] = check
            -- Append the call access.decide_exemption(check, r) to the calls that plan.decide_exemptions(r) already makes.
            plan.decide_exemptions = chain(plan.decide_exemptions, access.decide_exemption, check)
        end
    end
end

--- Run the route's handovers before its "send" hooks. A handover passes a credential on to the backend (pdk/credentials.lua).
local function with_handovers(route, send)
    local handovers = route.handovers
    if not handovers then
        return send
    end
    return function(r)
        for _, hand_over in ipairs(handovers) do
            hand_over(r)
        end
        return send and send(r) or false
    end
end

--- Make the plan of a route. It raises an error if a filter cannot be built.
-- @tparam table kinds all filters, as returned by filters.load()
-- @tparam boolean allows_nonstandard_headers true if nginx accepts header names such as X_User
-- @treturn table has a function(r) for each name in HOOKS that some filter implements, and these fields:
--   enter              removes sensitive headers; see entry.lua
--   first_step         the first step of the access checks; see access.lua
--   decide_exemptions  evaluates the `except` lists of the route's policies
--   exceptions_by_policy  maps each policy with an `except` list to one of its checks
--   early              true if the router can run all filters itself, a fast path that skips the hooks after "send"
function _M.build(kinds, route, allows_nonstandard_headers)
    local plan = { early = true }
    local filters = filters_of(kinds, route)
    -- route.clients names the route's IP allow-list.
    local allow_list_owner = route.clients and owner_of_annotations(route)
    for _, filter in ipairs(filters) do
        local hooks = filter.hooks
        if filter.is_from_policy then
            add_exceptions(plan, filter.conf.list)
        end
        if hooks.build then
            filter.conf = hooks.build(filter.conf, route, filter.owner) or filter.conf
        end
        -- With "satisfy: any", either the allow-list or authentication is enough, so the filter checks the list itself.
        if filter.conf.judges_clients then
            allow_list_owner = nil
        end
        if plan.early then
            local can_run_early = hooks.early and hooks.early(filter.conf)
            plan.early = can_run_early or false
        end
        for _, name in ipairs(HOOKS) do
            if hooks[name] then
                -- chain returns a function(r) that calls the earlier hooks and then this hook, until a hook returns true.
                plan[name] = chain(plan[name], hooks[name], filter.conf)
            end
        end
    end
    plan.send = with_handovers(route, plan.send)
    plan.enter = entry.build(route, allows_nonstandard_headers)
    plan.first_step = access.build(filters, allow_list_owner)
    return plan
end

return _M

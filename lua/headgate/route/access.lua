--- Runs the access checks of a route, such as rate limits, IP allow-lists and authentication.
--
-- Checks can be configured at four levels, which run in this order: headgate.yaml, the Gateway, the ListenerSet, the route. All checks of
-- one level finish before those of the next level begin. The levels are numbered from 1 to 4. A filter is a feature such as a login, and
-- its functions are called hooks. The field `owner` of a filter holds the number of the level at which the filter was configured.
--
-- The checks are grouped into a linked list of steps, for example:
--   the Gateway's rate limits -> the Gateway's login -> the route's IP allow-list -> PASSED
-- r.step is the step that the request `r` has reached. exit.lua verifies that it is PASSED before the request is forwarded. A check rejects
-- a request with r:answer(status, reason for the logs), and returns true if it has responded.
local chain = require "headgate.route.chain"
local exceptions = require "headgate.pdk.exceptions"

--- The numbers of the first level (headgate.yaml) and the last level. They must match filter.Owner in Go.
local _M = { CONFIGURATION = 1, ROUTE = 4 }

-- PASSED ends every list of steps. An ordinary step has these fields:
--   owner     the level of its checks
--   position  a number that grows from step to step, so that comparing two positions tells which step runs first
--   run       function(r), which runs its checks
--   next      the following step
local PASSED = { owner = math.huge, position = math.huge }
_M.PASSED = PASSED

-- A check that has the signature of a filter's hook. Its first argument, the filter's settings, is not needed.
local function check_ip_allow_list(_, r)
    -- r:admitted() reports whether the client IP is in the route's allow-list. It returns nil if the list has not been loaded.
    local is_allowed = r:admitted()
    if is_allowed == nil then
        return r:answer(503, "not-loaded")
    elseif not is_allowed then
        return r:answer(403, "ip-denied")
    end
end

--- Wrap a filter's "limit" hook, so that fetching an error page does not count as a second request.
--
-- Suppose that the backend responds with 404, and a snippet has "error_page 404 /missing". The request then restarts with the path
-- /missing, and meets the checks again. The second time, it skips these limits:
--   - All rate limits from annotations, as it would in nginx.
--   - The rate limits of an EdgePolicy, but only if the request had got past them before the restart.
-- @tparam number position the position of the step that contains this limit
local function skip_limit_for_error_page(filter, position)
    local limit = filter.hooks.limit
    return function(conf, r)
        if r.fetches_error_page then
            -- r.step_before_restart is the step that the request had reached the first time.
            local passed_before = r.step_before_restart and r.step_before_restart.position > position
            if passed_before or not filter.is_from_policy then
                return false -- skip the limit, and let the request continue
            end
        end
        return limit(conf, r)
    end
end

--- Append one kind of hook, such as "limit", to step.run. Only the filters that are configured at the step's level contribute a hook.
local function add_hooks(step, filters, hook_name)
    for _, filter in ipairs(filters) do
        local hook = filter.owner == step.owner and filter.hooks[hook_name]
        if hook then
            if hook_name == "limit" then
                hook = skip_limit_for_error_page(filter, step.position)
            end
            -- chain returns a function that calls the earlier hooks and then this hook. It stops as soon as a hook has responded.
            step.run = chain(step.run, hook, filter.conf)
        end
    end
end

--- Create the steps of a route. Each level has up to two steps: one for its limits, and then one for its other checks.
-- @tparam table filters the route's filters, each with owner, hooks and conf; see plan.lua
-- @tparam number|nil allow_list_level the level at which the route's IP allow-list is checked; nil if it is not to be checked
-- @treturn table the first step
function _M.build(filters, allow_list_level)
    local first = PASSED
    -- Build the list from its end, by putting each step in front. Steps without hooks are left out.
    for level = _M.ROUTE, _M.CONFIGURATION, -1 do
        -- The positions rise in running order: 2 and 3 for level 1, then 4 and 5 for level 2, and so on.
        local limits_step = { owner = level, position = 2 * level }
        add_hooks(limits_step, filters, "prepare") -- these hooks change request headers before this level's checks see them
        add_hooks(limits_step, filters, "limit")

        local checks_step = { owner = level, position = 2 * level + 1 }
        if level == allow_list_level then
            checks_step.run = chain(nil, check_ip_allow_list) -- nil: the step has no earlier hook
        end
        add_hooks(checks_step, filters, "access")

        for _, step in ipairs({ checks_step, limits_step }) do -- limits_step is put in front last, so it runs first
            if step.run then
                step.next = first
                first = step
            end
        end
    end
    return first
end

--- Decide whether the `except` list of a policy exempts the request. If so, record the matching exception in r.exemptions, where the
-- policy's checks look. This runs once, before the first check, so that all checks agree even if a filter changes the request later.
-- @tparam table check a check of the policy, such as { policy = <the policy's name>, except = <its list of exceptions> }
function _M.decide_exemption(check, r)
    -- lost_by_rewrite is true if an exception matches the requested path, but does not apply because of a rewrite. For example,
    -- /public/admin matches the exception /public, but the route rewrites it to the protected path /admin.
    local exception, lost_by_rewrite = exceptions.find(check, r)
    if exception then
        r.exemptions = r.exemptions or {}
        r.exemptions[check.policy] = exception
        -- Record the path that the backend is going to receive, so that exit.lua notices if a filter changes it later.
        if exception.path and not r.exempt_path then
            r.exempt_path = exceptions.planned_backend_path(r)
        end
        if exception.host then
            -- The exemption is only for this hostname, so X-Forwarded-Host must not name another host of this gateway.
            r:pin_host()
        end
        if r.explaining then -- a dry run by `headgate explain`
            r:note("the except of EdgePolicy " .. check.policy .. " lifts its checks")
        end
    elseif lost_by_rewrite and r.explaining then
        r:note("the except of EdgePolicy " .. check.policy .. " does not apply, because the path "
            .. "is rewritten to " .. exceptions.planned_backend_path(r) .. ", which checked requests can "
            .. "reach too; add that path to except if it is public")
    end
end

--- Run `step` and its successors. Return true as soon as a check has responded, and false once the steps of all levels up to last_level are
-- done. The level of PASSED is infinite, so the recursion ends there at the latest.
local function run_from(step, r, last_level)
    r.step = step
    if step.owner > last_level then
        return false
    end
    local has_responded = step.run(r)
    if has_responded then
        return true
    end
    return run_from(step.next, r, last_level)
end

--- Run the checks of all levels up to last_level.
-- @treturn boolean true if a check has responded to the request
function _M.run(r, last_level)
    -- The plan is the compiled form of the route's filters. Its first_step is the result of build().
    local plan = r.route.plan
    if plan.decide_exemptions then -- calls decide_exemption for each policy that has an `except` list
        plan.decide_exemptions(r)
    end
    return run_from(plan.first_step, r, last_level)
end

return _M

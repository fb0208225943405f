--- Runs the access checks of a route, such as rate limits, IP allow-lists and authentication.
--
-- Checks can be configured at four levels, which run in this order: headgate.yaml, the Gateway, the ListenerSet, the route. All checks of
-- one level finish before those of the next level begin.
--
-- The checks are grouped into a linked list of steps, for example:
--   the Gateway's rate limits -> the Gateway's login -> the route's IP allow-list -> PASSED
-- r.step is the step that the request `r` has reached. exit.lua verifies that it is PASSED before the request is forwarded.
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

local function check_ip_allow_list(_, r)
    local is_allowed = r:admitted()
    if is_allowed == nil then
        return r:answer(503, "not-loaded")
    elseif not is_allowed then
        return r:answer(403, "ip-denied")
    end
end

--- Wrap a filter's "limit" hook, so that fetching an error page does not count as a second request.
--
-- The restarted request skips these limits:
--   - All rate limits from annotations, as it would in nginx.
--   - The rate limits of an EdgePolicy, but only if the request had got past them before the restart.
local function skip_limit_for_error_page(filter, position)
    local limit = filter.hooks.limit
    return function(conf, r)
        if r.fetches_error_page then
            local passed_before = r.step_before_restart and r.step_before_restart.position > position
            if passed_before or not filter.is_from_policy then
                return false
            end
        end
        return limit(conf, r)
    end
end

local function add_hooks(step, filters, hook_name)
    for _, filter in ipairs(filters) do
        local hook = filter.owner == step.owner and filter.hooks[hook_name]
        if hook then
            if hook_name == "limit" then
                hook = skip_limit_for_error_page(filter, step.position)
            end
            step.run = chain(step.run, hook, filter.conf)
        end
    end
end

--- @tparam number|nil allow_list_level the level at which the route's IP allow-list is checked; nil if it is not to be checked
function _M.build(filters, allow_list_level)
    local first = PASSED
    for level = _M.ROUTE, _M.CONFIGURATION, -1 do
        local limits_step = { owner = level, position = 2 * level }
        add_hooks(limits_step, filters, "prepare") -- these hooks change request headers before this level's checks see them
        add_hooks(limits_step, filters, "limit")

        local checks_step = { owner = level, position = 2 * level + 1 }
        if level == allow_list_level then
            checks_step.run = chain(nil, check_ip_allow_list)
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
function _M.decide_exemption(check, r)
    -- lost_by_rewrite is true if an exception matches the requested path, but does not apply because of a rewrite.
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
        if r.explaining then
            r:note("the except list of EdgePolicy " .. check.policy .. " exempts the request from that policy's checks")
        end
    elseif lost_by_rewrite and r.explaining then
        r:note("the except list of EdgePolicy " .. check.policy .. " does not apply, because the path "
            .. "is rewritten to " .. exceptions.planned_backend_path(r) .. ", which checked requests can "
            .. "reach too; add that path to except if it is public")
    end
end

--- The level of PASSED is infinite, so the recursion ends there at the latest.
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

--- @treturn boolean true if a check has responded to the request
function _M.run(r, last_level)
    local plan = r.route.plan
    if plan.decide_exemptions then
        plan.decide_exemptions(r)
    end
    return run_from(plan.first_step, r, last_level)
end

return _M

--- The final safeguard of access control. Before the filters of a route send anything to another server, they call permits().
-- It verifies that the request has passed, or is exempt from, the checks that the destination requires.
--
-- A "check" is a filter that can reject a request, such as a login. A policy may exempt requests from its checks with an `except`
-- list. For example, a request for /public skips the login. If a filter then changes the path to /admin, permits() stops it.
--
-- These fields of the request object `r` describe its checks:
--   r.step                  the step of the checks that the request has reached: nil before them, and access.PASSED after all
--   r.step.owner            where that step was configured, as a number; the lowest is headgate.yaml, and the route is access.ROUTE
--   r.exemptions            for each policy that the request is exempt from, the matching entry of its `except` list
--   r.exempt_path           the backend path for which an exemption by path was granted
--   r.route.plan.excepting  for each policy, its whole `except` list
--
-- Design page 0031 in docs/design gives the reasons.
local access = require "headgate.route.access"
local checks = require "headgate.route.protection.checks"
local exceptions = require "headgate.pdk.exceptions"
local service_of = require("headgate.pdk.rewrites").service_of
local targets = require "headgate.pdk.target"

local _M = {}

local NONE = {}

-- The outer checks are configured above the route: in headgate.yaml, on the Gateway or on the ListenerSet. They run first, so a
-- request that has reached the route's own checks has passed them.
local function passed_outer_checks(r)
    return r.step and r.step.owner >= access.ROUTE
end

--- Report whether the request's exemptions still apply after the filters have changed it, for example by rewriting its path.
local function exemptions_hold(r)
    local path = targets.final_path(r)
    -- A plugin is trusted to choose any path.
    local as_planned = path == r.exempt_path or r.path_set_by_plugin
    for policy, exception in pairs(r.exemptions) do
        -- Either the original entry still matches, or the policy must exempt the new path too.
        local path_still_matches = as_planned or not exception.path
        local holds = exceptions.applies(exception, r) and path_still_matches
        if not holds and not exceptions.lists_path(r.route.plan.excepting[policy], r, path) then
            return false
        end
    end
    return true
end

--- Report whether the checks that the client has passed would also let it request this path of a protected Service directly.
local function could_request(r, upstream, path)
    for policy in pairs(r.exemptions or NONE) do
        if not exceptions.lists_path(r.route.plan.excepting[policy], r, path) then
            return false
        end
    end
    local route = r:find_route(path)
    if not route then
        return true
    end
    -- The checks of that path's route matter only if it leads to the same Service. An unavailable route might, so it counts too.
    local may_lead_there = route.unavailable == true
    if not may_lead_there and route.backend then
        may_lead_there = service_of(route.backend) == service_of(upstream)
    end
    -- cover() is true if the first set of checks includes the second.
    return not may_lead_there or checks.cover(checks.of(r.route), checks.of(route))
end

-- For each purpose, function(r, destination) says whether the request may be sent.
local RULES = {}

--- The request itself goes to the backend of its route, or to the cache.
function RULES.backend(r)
    if r.step ~= access.PASSED then
        return false
    end
    return not r.exemptions or exemptions_hold(r)
end

--- A copy of the request goes to a mirror.
function RULES.copy(r, destination)
    if r.step ~= access.PASSED then
        return false
    elseif not r.exempt_path then
        return true
    end
    -- The request has skipped checks because of its path. If the copy goes to another path, no skipped policy may protect that path.
    local path = targets.decoded_path(tostring(destination.target))
    if path == r.exempt_path then
        return true
    end
    for policy in pairs(r.exemptions or NONE) do
        local policy_exceptions = r.route.plan.excepting[policy]
        if exceptions.is_checked_target(policy_exceptions, r, destination.id, path) then
            return false
        end
    end
    return true
end

--- The gateway fetches an error page from a Service, and sends it to the client. A client that an outer check has rejected
-- must not reach a Service that the route's author has chosen.
function RULES.error_page(r, destination)
    if destination.protected then
        -- The page comes from a protected Service. Allow it only if the request has reached its backend (r.forwarded),
        -- and the client could have requested the page directly.
        return r.forwarded and r.step == access.PASSED
            and could_request(r, destination.id, targets.decoded_path(destination.target))
    end
    return destination.of_administrator or passed_outer_checks(r)
end

--- The request is routed again, and will meet all checks of its new route.
function RULES.restart(r)
    return not r.step or passed_outer_checks(r)
end

--- A check sends the request to an authentication server. This is allowed only while the checks are running,
-- which guarantees that all earlier checks have passed.
function RULES.check(r)
    return r.step and r.step ~= access.PASSED
end

--- A filter sends its own request to a configured server, such as an identity provider. The client did not write that request,
-- so no check applies.
function RULES.own_request()
    return true
end

--- Report whether the request, or a request derived from it, may be sent to a destination.
-- @tparam string purpose a key of RULES
-- @tparam table|nil destination
--   id                the ID of the upstream
--   target            the encoded path and query
--   protected         for error pages: true if some route protects this Service with checks
--   of_administrator  for error pages: true if the Service is the errorBackend that the administrator has set in headgate.yaml
-- @treturn boolean
function _M.permits(r, purpose, destination)
    return RULES[purpose](r, destination) and true or false
end

return _M

--- The final safeguard of access control. Before the filters of a route send anything to another server, they call permits().
-- It verifies that the request has passed, or is exempt from, the checks that the destination requires.
--
-- A "check" is a filter that can reject a request, such as a login. A policy may exempt requests from its checks with an `except`
-- list. For example, a request for /public skips the login. If a filter then changes the path to /admin, permits() stops it.
--
-- The checks run as a list of steps (access.lua). r.step is the step that the request r has reached: nil before the first check,
-- and access.PASSED after the last. r.exemptions maps each policy that has exempted the request to the matching entry of its list.
--
-- Design page 0031 in docs/design gives the reasons.
local access = require "headgate.route.access"
local checks = require "headgate.route.protection.checks"
local exceptions = require "headgate.pdk.exceptions"
local service_of = require("headgate.pdk.rewrites").service_of
local targets = require "headgate.pdk.target"

local _M = {}

local NONE = {}

-- The outer checks are those configured above the route: in headgate.yaml, on the Gateway or on the ListenerSet. step.owner is a
-- number that says in which of these places a step was configured. The steps run in ascending order of that number, and the route's
-- own steps (access.ROUTE) come last. So a request that has reached a step of the route has passed the outer checks.
local function passed_outer_checks(r)
    return r.step and r.step.owner >= access.ROUTE
end

--- Report whether the request's exemptions still apply after the filters have changed it, for example by rewriting its path.
local function exemptions_still_apply(r)
    local path = targets.final_path(r)
    -- r.exempt_path is the backend path for which the exemptions were granted. A plugin is trusted to choose any other path.
    local path_is_approved = path == r.exempt_path or r.path_set_by_plugin
    -- The request stays exempt from a policy if the entry that exempted it still matches, or if the policy exempts the new path too.
    for policy, exception in pairs(r.exemptions) do
        local path_still_matches = path_is_approved or not exception.path -- An entry without a path matches any path.
        local other_conditions_match = exceptions.matches_apart_from_path(exception, r) -- method, hostname and client IP
        local still_matches = other_conditions_match and path_still_matches
        if not still_matches and not exceptions.is_exempt_path(r.route.plan.exceptions_by_policy[policy], r, path) then
            return false
        end
    end
    return true
end

--- Report whether the client would also be allowed to request this path of a protected Service directly. For example, a public
-- route must not serve /admin as its error page if the route for /admin requires a login.
local function could_request_directly(r, upstream_id, path)
    -- The client has skipped the checks of these policies, so each of them must exempt the other path too.
    for policy in pairs(r.exemptions or NONE) do
        if not exceptions.is_exempt_path(r.route.plan.exceptions_by_policy[policy], r, path) then
            return false
        end
    end
    local direct_route = r:find_route(path)
    if not direct_route then
        return true -- No route serves that path, so no check protects it.
    end
    -- The checks of that route matter only if it leads to the same Service. If the route is unavailable, fail closed and assume so.
    local may_have_same_service = direct_route.unavailable == true
    if not may_have_same_service and direct_route.backend then
        may_have_same_service = service_of(direct_route.backend) == service_of(upstream_id)
    end
    -- The current route must have every check that the direct route has.
    return not may_have_same_service or checks.includes(checks.of(r.route), checks.of(direct_route))
end

-- For each purpose, function(r, destination) says whether the request may be sent.
local RULES = {}

--- The request itself goes to the backend of its route, or to the cache.
function RULES.backend(r)
    if r.step ~= access.PASSED then
        return false
    end
    return not r.exemptions or exemptions_still_apply(r)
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
        local policy_exceptions = r.route.plan.exceptions_by_policy[policy]
        if exceptions.is_protected_backend_path(policy_exceptions, r, destination.id, path) then
            return false
        end
    end
    return true
end

--- The gateway fetches an error page from a Service, and sends it to the client.
function RULES.error_page(r, destination)
    if destination.protected then
        -- The page comes from a protected Service. Allow it only if the request has reached its backend (r.forwarded),
        -- and the client could have requested the page directly.
        return r.forwarded and r.step == access.PASSED
            and could_request_directly(r, destination.id, targets.decoded_path(destination.target))
    end
    -- A client that an outer check has rejected must not reach a Service that the route's author has chosen.
    return destination.of_administrator or passed_outer_checks(r)
end

--- The request is routed again, and will meet all checks of its new route. That is allowed before the first check, and after the
-- outer checks. It is forbidden in between, because a restart must not undo the rejection by an outer check.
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

--- The one exit of a request from the filters of its route. Whatever is sent to another server
-- passes permits(), which compares the checks that the request has passed or was exempt from
-- (access.lua) with the destination. docs/design/0031-guards.md gives the reasons.
local access = require "headgate.route.access"
local checks = require "headgate.route.protection.checks"
local exceptions = require "headgate.pdk.exceptions"
local service_of = require("headgate.pdk.rewrites").service_of
local targets = require "headgate.pdk.target"

local _M = {}

local NONE = {}

local function passed_outer_checks(r)
    return r.step and r.step.owner >= access.ROUTE
end

--- Do the exceptions that a request has used still hold, now that all filters have changed it?
local function exemptions_hold(r)
    local path = targets.final_path(r)
    local as_planned = path == r.exempt_path or r.path_set_by_plugin
    for policy, exception in pairs(r.exemptions) do
        local holds = exceptions.applies(exception, r) and (as_planned or not exception.path)
        if not holds and not exceptions.lists_path(r.route.plan.excepting[policy], r, path) then
            return false
        end
    end
    return true
end

--- Could the client have requested this path of a protected Service itself?
local function could_request(r, upstream, path)
    for policy in pairs(r.exemptions or NONE) do
        if not exceptions.lists_path(r.route.plan.excepting[policy], r, path) then
            return false
        end
    end
    local route = r:find_route(path)
    local may_lead_there = route and (route.unavailable == true
        or route.backend and service_of(route.backend) == service_of(upstream))
    return not may_lead_there or checks.cover(checks.of(r.route), checks.of(route))
end

-- For each purpose, function(r, destination) says whether the request may be sent.
local RULES = {}

--- The request itself goes to the backend of its route, or to the cache.
function RULES.backend(r)
    return r.step == access.PASSED and (not r.exemptions or exemptions_hold(r))
end

--- A copy of the request goes to a mirror.
function RULES.copy(r, destination)
    if r.step ~= access.PASSED then
        return false
    elseif not r.exempt_path then
        return true
    end
    local path = targets.decoded_path(tostring(destination.target))
    for policy in pairs(path ~= r.exempt_path and r.exemptions or NONE) do
        local entry = r.route.plan.excepting[policy]
        if exceptions.is_checked_target(entry, r, destination.id, path) then
            return false
        end
    end
    return true
end

--- A Service is asked for an error page. Its response goes to the client, so a Service that the
-- author of the route has chosen must not get a client that an outer check has refused.
function RULES.error_page(r, destination)
    if destination.protected then
        return r.forwarded and r.step == access.PASSED
            and could_request(r, destination.id, targets.decoded_path(destination.target))
    end
    return destination.of_administrator or passed_outer_checks(r)
end

--- The request is routed again, and will meet all checks of its new route.
function RULES.restart(r)
    return not r.step or passed_outer_checks(r)
end

--- A check shows the request to an authentication server. That is allowed only during the check's
-- own turn, when all checks further outside have admitted the request.
function RULES.check(r)
    return r.step and r.step ~= access.PASSED
end

--- A filter sends a request that it has written itself to a server from its settings, such as an
-- identity provider. That is no request of the client, so no check applies to it.
function RULES.own_request()
    return true
end

--- May a request, or something that is made of it, be sent to a destination?
-- @tparam string purpose a key of RULES
-- @tparam table|nil destination id: of the upstream; target: the encoded path and query; and for
--   error pages, protected: some rule protects the Service; of_administrator: it is errorBackend
-- @treturn boolean
function _M.permits(r, purpose, destination)
    return RULES[purpose](r, destination) and true or false
end

return _M

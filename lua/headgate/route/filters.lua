--- Runs the filters of a route, such as CORS or authentication.
--
-- A filter is a set of hooks (docs/design/filters.md), and every hook receives the request object `r`. A route's plan chains the hooks of
-- all its filters: plan.send(r), for example, calls each filter's "send" hook, and returns true if one of them has sent a response.
-- A request goes through these stages:
--
--   1. enter() removes forged identity headers and hides credentials.
--   2. The "arrived" and "first" hooks may respond without a backend, for example with a redirect.
--   3. access.run runs the access checks in four levels: those of headgate.yaml, the Gateway, the ListenerSet and the route.
--   4. The "choose" and "send" hooks pick the backend and change the request.
--   5. exit_guard.permits verifies that the checks still cover the request, because a filter may have changed its path since stage 3.
--   6. The "ready" hooks see the final request, and nginx sends it to the backend.
--
-- Stage 1 runs while the request is routed. The other stages run after an internal redirect to the route's nginx location, which also calls
-- header(), body() and log(). run_early() saves that redirect where it can.
local respond = require "headgate.http.respond"
local access = require "headgate.route.access"
local exit_guard = require "headgate.route.exit"
local filter_list = require "headgate.route.filter_list"
local matched_identity = require "headgate.route.matched_identity"
local plan_builder = require "headgate.route.plan"

local _M = {}

-- This value of r.step means that the checks have begun, but that the request has passed none of them. Its fields are lower than those of
-- any real check.
local NO_CHECK_PASSED = { owner = 0, position = 0 }
local LAST_LEVEL_BEFORE_ROUTE = access.ROUTE - 1
local UNKNOWN_LENGTH = -1

function _M.load(pdk)
    local filter_kinds = {}
    for i, filter in ipairs(filter_list) do
        local handler = filter.handler
        -- `part` is set if several filters share one table of settings. It names the field of that table which turns this filter on.
        filter_kinds[i] = { name = filter.name, part = handler.part, hooks = handler.new(pdk) }
    end
    return filter_kinds
end

--- Returns true if a response was sent.
local function respond_before_checks(r, plan)
    local route = r.route
    local responded = plan.arrived and plan.arrived(r)
    if not responded and plan.first then
        responded = plan.first(r)
    end
    if responded then
        return true
    end
    local listener_scheme = r.listener
    if route.to_https and listener_scheme ~= "https" then
        local redirected = r.phase.redirect_to_https(route.to_https, r.get("host"), r.path, listener_scheme, r.stamp)
        if redirected then
            return true
        end
    end
    if route.maxBody and r.body_length() > route.maxBody then
        return r:answer(413, "body-too-large")
    end
end

local function reject_after_checks(r, reason)
    r.step = NO_CHECK_PASSED -- so that exit_guard.permits also keeps the request from the Service with the route's error pages
    r:note(reason)
    return r:answer(403, "forbidden")
end

--- @treturn boolean true if the request was sent there, or was answered by a check
local function fetch_error_page(r, destination)
    -- Suppose that a snippet says "return 404" before any check has run, and the route names a Service for its error pages. That Service
    -- must not get a request that has bypassed the Gateway's checks. So first run the "outer" checks, which are those of the levels above
    -- the route. Two kinds of destination do not need that:
    --   - The administrator's error backend is allowed to get any request.
    --   - A protected Service is refused by exit_guard.permits anyway, because the request has not passed the checks of the route.
    local checks_have_begun = r.step
    local needs_outer_checks = not checks_have_begun and not destination.protected and not destination.of_administrator
    local rejected = needs_outer_checks and access.run(r, LAST_LEVEL_BEFORE_ROUTE)
    if rejected then
        return true
    end
    return exit_guard.permits(r, "error_page", destination)
        and r.phase.divert(r, destination.id, destination.target)
end

local function restore_after_restart(r, saved)
    r.restarted = true
    r.carried = saved.state
    r.removed = saved.removed
    r.withheld = saved.withheld
    r.sent_cookies = saved.sent_cookies
    r.step_before_restart = saved.step
end

--- Read a body of unknown length, so that its size is checked before the request is forwarded. Otherwise only the balancer would notice
-- that the body is too large, and nginx reports 502 whenever the balancer gives up. On a route with custom error pages, the client would
-- then get the page for 502 instead of that for 413.
-- @treturn boolean|nil true if the request was answered
local function read_body_of_unknown_length(r)
    local may_exceed_limit = r.route.maxBody and r.body_length() < 0
    -- A streamed body cannot be read in advance, and a dry run (`headgate explain`) needs no body.
    if may_exceed_limit and not r:streams() and not r.explaining then
        local has_disk_space = r:reserve_body(UNKNOWN_LENGTH)
        if not has_disk_space then
            return r:answer(507, "no-body-space")
        end
        pcall(r.phase.ngx.req.read_body) -- lua-nginx-module 0.10.26 raises an error for such a body over HTTP/2
    end
end

--- @tparam table deps
--   kinds                   all filters, as returned by load()
--   place                   returns a key that identifies the current request; a later request may get the same key
--   state                   the pushed configuration; its stamp() identifies the current version
--   report                  reports routes whose filters cannot be built
--   exit                    ngx.exit
--   metatable               gives request objects their methods; see pdk/request.lua
--   fallback_header_filter  an optional header filter for requests that have no filters
--   odd_headers             true if nginx accepts header names such as X_User
-- @treturn table The router calls begin(r), enter(r) and run_early(r). nginx's phases call run(), error(status), header(),
--   body() and log().
function _M.new(deps)
    local get_request_key, request_mt = deps.place, deps.metatable
    -- Both tables are indexed by request key. They replace ngx.ctx, which every internal redirect would clear.
    local requests = {}
    local saved_for_restart = {}
    local self = { permits = exit_guard.permits, divert = fetch_error_page }

    --- @treturn table|false false if this worker cannot run the filters
    local function get_or_build_plan(r)
        local route = r.route
        if route.plan == nil then
            local ok, plan = pcall(plan_builder.build, deps.kinds, route, deps.odd_headers)
            route.plan = ok and plan
            if not ok then
                deps.report:failed("host/" .. (r.host.id or r.host.name), tostring(plan))
            end
        end
        return route.plan
    end

    --- Report whether the route's filters would reject the hypothetical request r. For an ambiguous URL such as /public/..;/admin, the
    -- router asks this about /admin, because a backend might read the URL that way.
    function self.refuses(r)
        local plan = get_or_build_plan(r)
        if not plan then
            return true
        end
        return plan.refuses and plan.refuses(setmetatable(r, request_mt))
    end

    --- @treturn boolean false if this worker cannot run the filters
    function self.begin(r)
        if not get_or_build_plan(r) then
            return false
        end
        local key = get_request_key()
        local saved = saved_for_restart[key]
        if saved then
            saved_for_restart[key] = nil
            -- Request keys are reused, so the state may belong to an earlier request whose restart never happened. Compare $hg_id, the
            -- generated request ID, to rule that out.
            if r.phase.ngx.req.is_internal() and r.phase.get("hg_id") == saved.request_id then
                restore_after_restart(r, saved)
            end
        end
        r.runner = self
        requests[key] = setmetatable(r, request_mt)
        return true
    end

    --- Call this after begin().
    function self.enter(r)
        local enter = r.route.plan.enter
        if enter then
            enter(r)
        end
    end

    function self.prepared(host, routes)
        local built_routes = {}
        for _, route in ipairs(routes) do
            local plan = get_or_build_plan({ host = host, route = route })
            if plan then
                built_routes[#built_routes + 1] = route
            end
        end
        return built_routes
    end

    function self.serve(r)
        r.runner = self
        for _, kind in ipairs(deps.kinds) do
            if kind.name == r.route.own then
                return kind.hooks.serve(setmetatable(r, request_mt))
            end
        end
    end

    --- Each worker calls this once a second.
    function self.tick()
        for _, kind in ipairs(deps.kinds) do
            if kind.hooks.tick then
                kind.hooks.tick()
            end
        end
    end

    function self.error(status)
        local r = requests[get_request_key()]
        local has_error_hooks = r and r.route.plan.error
        if not has_error_hooks then
            return deps.exit(status)
        end
        -- nginx reports 502 whenever the balancer gives up.
        local has_page = r:error_page(r:real_status(status))
        if not has_page then
            return deps.exit(r.status)
        end
    end

    local function run_request_hooks(r)
        local router_functions, route = r.phase, r.route
        local plan = route.plan
        local responded = respond_before_checks(r, plan) or access.run(r, access.ROUTE)
        if responded then
            return
        end
        -- A rule may match on a header that a policy sets to the verified identity, such as "X-User: ann". But the router has chosen the
        -- rule before any check, by the value that the client sent. So reject the request if the checks have since found another identity.
        if route.matched_identity and matched_identity.is_forged(r) then
            return reject_after_checks(r, "the rule matches on a header that the policy sets (forward), but the client has sent its own, "
                .. "unverified value")
        end
        if route.origin then
            return router_functions.redirect_to_origin(route, r.captures, r.path)
        end
        local has_error_pages = r.intercepts and next(r.intercepts)
        responded = has_error_pages and read_body_of_unknown_length(r)
        if responded then
            return
        end
        r.stamp = deps.state:stamp() -- the configuration may have changed while a filter was waiting
        responded = plan.choose and plan.choose(r)
        if responded then
            return
        end
        -- Reject a URL that a backend could read as a path with other checks, such as /public/..;/admin. This is needed only if the router
        -- has found the URL suspicious (r.readings_examined), or if a snippet has rewritten it (r.rerouted).
        local maybe_ambiguous = r.readings_examined or r.rerouted
        responded = maybe_ambiguous and router_functions.reject_if_ambiguous(r)
        if responded then
            return
        end
        -- forward() only prepares the backend request. nginx sends it after this function has returned, so the hooks below can still change
        -- or stop it.
        router_functions.forward(r.host, route, r.captures, r.path, r.listener, r.stamp, r)
        r.forwarded = true
        responded = plan.send and plan.send(r)
        -- A policy may exempt /public from its check. If a filter has since changed the path to /admin, the exemption no longer applies.
        if not responded and not exit_guard.permits(r, "backend") then
            return reject_after_checks(r, "a filter has changed the path or the method, "
                .. "so the request no longer matches the policy's except list")
        end
        if responded then
            return
        end
        if router_functions.isolate_login then
            router_functions.isolate_login(route)
        end
        if plan.ready then
            plan.ready(r)
        end
    end

    function self.run()
        local r = requests[get_request_key()]
        -- r is nil if the route has no filters any more. Removing them causes no reload, so the route may still use this location.
        if r then
            if r.route.steps.inspection then
                r.is_inspected = true
            end
            run_request_hooks(r)
        end
    end

    function self.is_inspected()
        local r = requests[get_request_key()]
        return r ~= nil and r.is_inspected == true
    end

    --- Run the filters while the request is still being routed, which saves the internal redirect. That is possible only if no filter of
    -- the route needs a later nginx phase (plan.early).
    -- @tparam table r a request without a body, for which begin() has been called
    -- @treturn boolean false if the request must still enter the nginx location of its route
    function self.run_early(r)
        if not r.route.plan.early then
            return false
        end
        requests[get_request_key()] = nil -- unregister the request, so that nginx's later phases run no hooks
        run_request_hooks(r)
        -- The filters are done, but the request may need the internal redirect after all. r.needs_profile is set if a plugin has made a
        -- change that works only in the route's location, such as a new body. The filters do not run again in that location, because the
        -- request was unregistered above.
        local needs_route_location = r.needs_profile and r.forwarded
        return not needs_route_location
    end

    function self.header()
        local r = requests[get_request_key()]
        if not r then
            return deps.fallback_header_filter and deps.fallback_header_filter()
        elseif r.forwarded and r.route.plan.received then
            r.route.plan.received(r)
        end
        respond.remove_mark(r.phase.ngx)
        local hook = r.route.plan.header
        if hook then
            hook(r)
        end
        if r.last_changes then
            for _, change in ipairs(r.last_changes) do
                change()
            end
        end
    end

    --- @treturn boolean|nil true if a filter has failed, and the response must be cut off
    function self.body()
        local r = requests[get_request_key()]
        local hook = r and r.route.plan.body
        return hook and hook(r)
    end

    function self.log()
        local key = get_request_key()
        local r = requests[key]
        requests[key] = nil
        local hook = r and r.route.plan.log
        if hook then
            hook(r)
        end
    end

    --- Save the state that the new route of a restarting request needs.
    -- @param carried_state becomes r.carried on the new route
    -- @treturn boolean false if access control forbids the restart
    function self.leave(r, carried_state)
        if not exit_guard.permits(r, "restart") then
            return false
        end
        self.log()
        -- The request may end before it reaches the new route, and the saved state would then outlive it. So nothing here may point into
        -- the request's memory. That is why the cookies are copied into a Lua string.
        saved_for_restart[get_request_key()] = {
            state = carried_state, removed = r.removed, withheld = r.withheld,
            sent_cookies = r.sent_cookies and tostring(r.sent_cookies),
            step = r.step or r.step_before_restart, request_id = r.get("hg_id"),
        }
        return true
    end

    return self
end

return _M

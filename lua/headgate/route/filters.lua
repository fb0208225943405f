--- Runs the filters of a route, such as CORS or authentication; on the wire they are its "steps".
-- A request with filters takes this path:
--
--   1. entry.lua removes forged identity headers and withholds credentials.
--   2. The hooks "first" may respond without a backend, for example with a redirect.
--   3. access.lua runs the checks: those of the configuration, the Gateway, and the route.
--   4. The hooks "choose" and "send" pick the backend and change the request.
--   5. exit.lua compares the checks that the request has passed with its final target.
--
-- From step 2 on, the request is in a location with three more Lua phases, unless the router can
-- run all its filters itself. docs/internals/pdk.md describes the hooks.
local access = require "headgate.route.access"
local exit = require "headgate.route.exit"
local filter_list = require "headgate.route.filter_list"
local matched_identity = require "headgate.route.matched_identity"
local plans = require "headgate.route.plan"

local _M = {}

-- Stands in r.step after exit.lua has refused a request, which then counts as not checked at all.
local REFUSED_AT_EXIT = { owner = 0, position = 0 }

--- Make the hooks of all filters.
-- @tparam table pdk see pdk/services.lua
-- @treturn table list of { name, part, hooks }
function _M.load(pdk)
    local kinds = {}
    for i, filter in ipairs(filter_list) do
        local handler = filter.handler
        kinds[i] = { name = filter.name, part = handler.part, hooks = handler.new(pdk) }
    end
    return kinds
end

--- Send the responses that come before all checks. None of them reaches a backend.
-- @treturn boolean|nil true if the request was answered
local function answered_before_checks(r, plan)
    local route = r.route
    if plan.arrived and plan.arrived(r) or plan.first and plan.first(r) then
        return true
    end
    if route.to_https and r.listener ~= "https"
        and r.phase.redirected(route.to_https, r.get("host"), r.path, r.listener, r.stamp) then
        return true
    end
    if route.maxBody and r.body_length() > route.maxBody then
        return r:answer(413, "body-too-large")
    end
end

local function refuse_at_exit(r, why)
    r.step = REFUSED_AT_EXIT
    r:note(why)
    return r:answer(403, "forbidden")
end

--- Let another upstream send the error page of a request.
-- @tparam table destination see exit.permits()
-- @treturn boolean true if the request was sent there, or was answered by a check
local function divert(r, destination)
    -- An error may come before the checks, as with a snippet's "return 404". The outer checks
    -- must then decide before a Service of the route gets the request.
    local needs_outer_checks = not (r.step or destination.protected or destination.of_administrator)
    if needs_outer_checks and access.run(r, access.ROUTE - 1) then
        return true
    end
    return exit.permits(r, "error_page", destination)
        and r.phase.divert(r, destination.id, destination.target)
end

--- Give a request that is routed again what its earlier route has found out.
local function resume(r, earlier)
    r.restarted = true
    r.carried = earlier.state
    r.removed = earlier.removed
    r.withheld = earlier.withheld
    r.sent_cookies = earlier.sent_cookies
    r.earlier_step = earlier.step
end

--- Read a body of unknown length, so that the router can refuse it: after the balancer's refusal,
-- error_page would get a 502. lua-nginx-module 0.10.26 cannot do that for HTTP/2.
-- @treturn boolean|nil true if the request was answered
local function measure_body(r)
    if r.route.maxBody and r.body_length() < 0 and not r:streams() and not r.explaining then
        if not r:reserve_body(-1) then
            return r:answer(507, "no-body-space")
        end
        pcall(r.phase.ngx.req.read_body)
    end
end

--- @tparam table o kinds: of load(); place: see handover.lua; state; report; exit: ngx.exit;
--   metatable: of pdk/request.lua; unknown: the header filter of other requests, or nil;
--   odd_headers: see entry.lua
-- @treturn table begin(r), enter(r) and run_early(r), for the router; and the phases run(),
--   error(status), header(), body() and log()
function _M.new(o)
    local place, request_mt = o.place, o.metatable
    -- Not ngx.ctx, which ngx.exec and error_page clear.
    local requests, carried = {}, {}
    local self = { permits = exit.permits, divert = divert }

    --- @treturn table|false false if this worker cannot run the filters
    local function plan_of(r)
        local route = r.route
        if route.plan == nil then
            local ok, plan = pcall(plans.build, o.kinds, route, o.odd_headers)
            route.plan = ok and plan
            if not ok then
                o.report:failed("host/" .. (r.host.id or r.host.name), tostring(plan))
            end
        end
        return route.plan
    end

    --- Would the filters of a route refuse another reading of a request? See ambiguity.lua.
    function self.refuses(r)
        local plan = plan_of(r)
        return not plan or plan.refuses and plan.refuses(setmetatable(r, request_mt))
    end

    --- @tparam table r host, route, path, captures, stamp, listener, explaining; phase: what
    --   guarded.lua lends to filters
    -- @treturn boolean false if this worker cannot run the filters
    function self.begin(r)
        if not plan_of(r) then
            return false
        end
        local at = place()
        local left = carried[at]
        if left then
            carried[at] = nil
            -- It may be left from an earlier request that never arrived.
            if r.phase.ngx.req.is_internal() and r.phase.get("hg_id") == left.request_id then
                resume(r, left)
            end
        end
        r.runner, requests[at] = self, setmetatable(r, request_mt)
        return true
    end

    --- Remove what no filter may read from a request that has begun.
    function self.enter(r)
        local enter = r.route.plan.enter
        if enter then
            enter(r)
        end
    end

    --- Prepare the filters of some routes of a host.
    -- @treturn table those of the routes that this worker can run
    function self.prepared(host, routes)
        local ready = {}
        for _, route in ipairs(routes) do
            ready[#ready + 1] = plan_of({ host = host, route = route }) and route or nil
        end
        return ready
    end

    --- Let a filter answer a request for one of its own paths (own_paths.lua).
    -- @treturn boolean|nil true if it has
    function self.serve(r)
        r.runner = self
        for _, kind in ipairs(o.kinds) do
            if kind.name == r.route.own then
                return kind.hooks.serve(setmetatable(r, request_mt))
            end
        end
    end

    --- Let the filters do their background work. Each worker calls this once a second.
    function self.tick()
        for _, kind in ipairs(o.kinds) do
            if kind.hooks.tick then
                kind.hooks.tick()
            end
        end
    end

    function self.error(status)
        local r = requests[place()]
        if not (r and r.route.plan.error) then
            return o.exit(status)
        end
        if not r:error_page(r:real_status(status)) then
            return o.exit(r.status)
        end
    end

    --- @tparam boolean|nil usual see request_head.lua; nil if filters may add headers
    local function run(r, usual)
        local phase, route = r.phase, r.route
        local plan = route.plan
        if answered_before_checks(r, plan) or access.run(r, access.ROUTE) then
            return
        end
        if route.matched_identity and matched_identity.is_forged(r) then
            return refuse_at_exit(r, "the rule matches on a header of forward, and the client has "
                .. "sent a value that the policy has not verified")
        end
        if route.origin then
            return phase.elsewhere(route, r.captures, r.path)
        end
        if r.intercepts and next(r.intercepts) and measure_body(r) then
            return
        end
        r.stamp = o.state:stamp() -- a filter may have waited
        if plan.choose and plan.choose(r)
            or (r.judged or r.rerouted) and phase.ambiguous(r) then
            return
        end
        phase.forward(r.host, route, r.captures, r.path, r.listener, r.stamp, r)
        r.forwarded = true
        local answered = plan.send and plan.send(r) -- perhaps by the Service of an error page
        if not answered and not exit.permits(r, "backend") then
            return refuse_at_exit(r, "a filter has changed the path or the method, so the except "
                .. "of a policy no longer holds")
        end
        if not answered and plan.ready then
            plan.ready(r)
        end
        if not r.cache then -- there nginx writes the headers itself, and only for a miss
            phase.write_head(usual, r)
        end
    end

    function self.run()
        local r = requests[place()]
        -- Without one, the route has lost its filters and keeps this profile until the next reload.
        if r then
            run(r)
        end
    end

    --- Run the filters in the router's phase, if none of them needs a later one.
    -- @tparam table r that has begun, and has no body
    -- @treturn boolean false if they must run in their profile
    function self.run_early(r)
        if not r.route.plan.early then
            return false
        end
        requests[place()] = nil
        run(r, r.usual)
        return not (r.needs_profile and r.forwarded) -- run() finds no request there
    end

    function self.header()
        local r = requests[place()]
        if not r then
            return o.unknown and o.unknown()
        elseif r.forwarded and r.route.plan.received then
            r.route.plan.received(r)
        end
        local hook = r.route.plan.header
        if hook then
            hook(r)
        end
        if r.last_changes then -- see r:after_filters
            for _, change in ipairs(r.last_changes) do
                change()
            end
        end
    end

    --- @treturn boolean|nil true if a filter has failed, and the response must be cut off
    function self.body()
        local r = requests[place()]
        local hook = r and r.route.plan.body
        return hook and hook(r)
    end

    function self.log()
        local at = place()
        local r = requests[at]
        requests[at] = nil
        local hook = r and r.route.plan.log
        if hook then
            hook(r)
        end
    end

    --- End the filters of a request that goes to another route.
    -- @param state becomes r.carried there
    -- @treturn boolean false if the request must stay
    function self.leave(r, state)
        if not exit.permits(r, "restart") then
            return false
        end
        self.log()
        -- The request may never arrive, so nothing here may point into its memory.
        carried[place()] = {
            state = state, removed = r.removed, withheld = r.withheld,
            sent_cookies = r.sent_cookies and tostring(r.sent_cookies),
            step = r.step or r.earlier_step, request_id = r.get("hg_id"),
        }
        return true
    end

    return self
end

return _M

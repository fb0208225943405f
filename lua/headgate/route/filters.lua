--- Runs the filters of a route, such as CORS or authentication. The daemon's JSON calls them the route's "steps".
-- A route's "plan" (plan.lua) combines the hooks of all its filters, and `r` is the request object that every hook receives.
-- A request with filters takes this path:
--
--   1. entry.lua removes forged identity headers and hides credentials.
--   2. The "first" hooks may respond without a backend, for example with a redirect.
--   3. access.lua runs the access checks of the host's configuration, the Gateway and the route.
--   4. The "choose" and "send" hooks pick the backend and change the request.
--   5. exit.lua verifies that the passed checks still cover the request's final target.
--
-- From stage 2 on, the request is in an nginx location with three more Lua phases, unless all its filters can run
-- in the router's own phase. docs/internals/pdk.md describes the hooks.
--
-- These members of `r` are used throughout:
--   r.phase                   the router's functions, such as forward(), which prepares the request to the backend
--   r.step                    how far the access checks have got; nil or false before they begin
--   r.stamp                   identifies the version of the configuration
--   r:answer(status, reason)  sends an error response
--   r:note(text)              adds a line to the output of `headgate explain`
local access = require "headgate.route.access"
local exit = require "headgate.route.exit"
local filter_list = require "headgate.route.filter_list"
local matched_identity = require "headgate.route.matched_identity"
local plans = require "headgate.route.plan"

local _M = {}

-- The value of r.step after exit.lua has rejected a request. It means that the request has passed no check.
-- Checks run in the order of their owner, from the host's configuration (1) to the route (access.ROUTE), so owner 0 precedes them all.
local REFUSED_AT_EXIT = { owner = 0, position = 0 }

--- Make the hooks of all filters.
-- @tparam table pdk the services that filters may use; see pdk/services.lua
-- @treturn table list of { name, part, hooks }
function _M.load(pdk)
    local kinds = {}
    for i, filter in ipairs(filter_list) do
        local handler = filter.handler
        -- If `part` is set, the module runs only on routes whose filter configuration has that field.
        kinds[i] = { name = filter.name, part = handler.part, hooks = handler.new(pdk) }
    end
    return kinds
end

--- Send any response that precedes the access checks, such as a redirect to HTTPS. Returns true if a response was sent.
local function respond_before_checks(r, plan)
    local route = r.route
    -- The "arrived" hooks see the request before any filter has changed it. A hook returns true if it has responded.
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

local function refuse_at_exit(r, reason)
    r.step = REFUSED_AT_EXIT
    r:note(reason)
    return r:answer(403, "forbidden")
end

--- Let another upstream send the error page of a request.
-- @tparam table destination has the upstream's `id`, the request `target`, and two flags: `protected` if access control protects its
--   Service, and `of_administrator` if the administrator has configured it
-- @treturn boolean true if the request was sent there, or was answered by a check
local function divert(r, destination)
    -- An error can occur before the checks, for example from "return 404" in a snippet. r.step is then nil. The checks of the
    -- configuration and the Gateway (all owners before access.ROUTE) must run before a Service that the route has chosen receives the
    -- request. That is unnecessary for the administrator's error backend, and for a protected Service, which exit.permits refuses.
    local needs_outer_checks = not (r.step or destination.protected or destination.of_administrator)
    local rejected = needs_outer_checks and access.run(r, access.ROUTE - 1)
    if rejected then
        return true
    end
    return exit.permits(r, "error_page", destination)
        and r.phase.divert(r, destination.id, destination.target)
end

--- Copy the state from a request's previous route into the new request object, after the request was routed again.
local function resume(r, earlier)
    r.restarted = true
    r.carried = earlier.state -- the value that a filter has passed to leave()
    r.removed = earlier.removed -- forged headers that were removed
    r.withheld = earlier.withheld -- credential headers that were hidden
    r.sent_cookies = earlier.sent_cookies -- the Cookie header before session cookies were removed
    r.step_before_restart = earlier.step -- how far the access checks had got
end

--- Read a body of unknown length now, so that the router can reject it if it is too large. If the balancer rejected it later,
-- error_page would see a 502. The pcall is needed because lua-nginx-module 0.10.26 cannot read such a body over HTTP/2.
-- @treturn boolean|nil true if the request was answered
local function measure_body(r)
    -- A length of -1 means unknown. A streamed body cannot be read in advance, and a dry run (`headgate explain`) needs no body.
    local may_exceed_limit = r.route.maxBody and r.body_length() < 0
    if may_exceed_limit and not r:streams() and not r.explaining then
        local reserved = r:reserve_body(-1) -- reserves disk space for a body of unknown length
        if not reserved then
            return r:answer(507, "no-body-space")
        end
        pcall(r.phase.ngx.req.read_body)
    end
end

--- Create the filter runner of a worker.
-- @tparam table deps
--   kinds                   all filters, as returned by load()
--   place                   returns a key that identifies the current request
--   state                   the pushed configuration; its stamp() identifies the current version
--   report                  reports routes whose filters cannot be built
--   exit                    ngx.exit
--   metatable               gives request objects their methods; see pdk/request.lua
--   fallback_header_filter  an optional header filter for requests that have no filters
--   odd_headers             true if nginx accepts header names such as X_User
-- @treturn table The router calls begin(r), enter(r) and run_early(r). nginx's phases call run(), error(status), header(),
--   body() and log().
function _M.new(deps)
    local request_key, request_mt = deps.place, deps.metatable
    -- Request objects, and the saved state of restarting requests, by request key. ngx.exec and error_page would clear ngx.ctx.
    local requests, restarting = {}, {}
    local self = { permits = exit.permits, divert = divert }

    --- Return the plan of the request's route, and build it on first use.
    -- @treturn table|false false if this worker cannot run the filters
    local function plan_of(r)
        local route = r.route
        if route.plan == nil then
            local ok, plan = pcall(plans.build, deps.kinds, route, deps.odd_headers)
            route.plan = ok and plan
            if not ok then
                deps.report:failed("host/" .. (r.host.id or r.host.name), tostring(plan))
            end
        end
        return route.plan
    end

    --- Report whether the route's filters would reject another interpretation of an ambiguous URL. See ambiguity.lua.
    function self.refuses(r)
        local plan = plan_of(r)
        if not plan then
            return true
        end
        return plan.refuses and plan.refuses(setmetatable(r, request_mt))
    end

    --- Register a request object for the later phases. r must have the fields host, route, path, captures, stamp, listener and
    -- explaining, and also phase, which holds the routing functions that guarded.lua provides to filters.
    -- @treturn boolean false if this worker cannot run the filters
    function self.begin(r)
        if not plan_of(r) then
            return false
        end
        local key = request_key()
        local saved = restarting[key]
        if saved then
            restarting[key] = nil
            -- Request keys are reused, so the state may belong to an earlier request whose restart never happened.
            if r.phase.ngx.req.is_internal() and r.phase.get("hg_id") == saved.request_id then
                resume(r, saved)
            end
        end
        r.runner = self
        requests[key] = setmetatable(r, request_mt)
        return true
    end

    --- Remove the headers that no filter may read. Call this after begin().
    function self.enter(r)
        local enter = r.route.plan.enter
        if enter then
            enter(r)
        end
    end

    --- Prepare the filters of some routes of a host.
    -- @treturn table the routes whose filters were built successfully
    function self.prepared(host, routes)
        local ready = {}
        for _, route in ipairs(routes) do
            local plan = plan_of({ host = host, route = route })
            if plan then
                ready[#ready + 1] = route
            end
        end
        return ready
    end

    --- Let a filter serve a path that it owns, such as a login callback (own_paths.lua). Returns true if it has responded.
    function self.serve(r)
        r.runner = self
        for _, kind in ipairs(deps.kinds) do
            if kind.name == r.route.own then -- route.own names the filter that owns the path
                return kind.hooks.serve(setmetatable(r, request_mt))
            end
        end
    end

    --- Let the filters do their background work. Each worker calls this once a second.
    function self.tick()
        for _, kind in ipairs(deps.kinds) do
            if kind.hooks.tick then
                kind.hooks.tick()
            end
        end
    end

    -- Handle an error status. A filter may supply the error page; otherwise nginx sends its own page.
    function self.error(status)
        local r = requests[request_key()]
        if not (r and r.route.plan.error) then
            return deps.exit(status)
        end
        -- real_status corrects nginx's 502, for example to 504 after a timeout.
        local has_page = r:error_page(r:real_status(status))
        if not has_page then
            return deps.exit(r.status)
        end
    end

    --- @tparam boolean|nil has_plain_headers true if no header needs special handling (request_head.lua); nil if filters may add headers
    local function run(r, has_plain_headers)
        local phase, route = r.phase, r.route
        local plan = route.plan
        local responded = respond_before_checks(r, plan) or access.run(r, access.ROUTE)
        if responded then
            return
        end
        -- If the route was selected by an identity header, the client's value must equal the verified identity.
        if route.matched_identity and matched_identity.is_forged(r) then
            return refuse_at_exit(r, "the rule matches on a header of forward, and the client has "
                .. "sent a value that the policy has not verified")
        end
        -- A route with an origin, such as "https://other.test", redirects to that origin instead of using a backend.
        if route.origin then
            return phase.redirect_to_origin(route, r.captures, r.path)
        end
        -- r.intercepts is the set of statuses that have custom error pages.
        local has_error_pages = r.intercepts and next(r.intercepts)
        responded = has_error_pages and measure_body(r)
        if responded then
            return
        end
        r.stamp = deps.state:stamp() -- the configuration may have changed while a filter was waiting
        responded = plan.choose and plan.choose(r) -- lets the filters choose the backend
        if responded then
            return
        end
        -- Reject a URL that a backend could read as a path with other checks. That can only happen if the URL was suspicious from
        -- the start (r.judged), or if a snippet has rewritten it (r.rerouted).
        local maybe_ambiguous = r.judged or r.rerouted
        responded = maybe_ambiguous and phase.ambiguous(r)
        if responded then
            return
        end
        -- This only prepares the backend request. nginx sends it after this phase, so the hooks below can still change or stop it.
        phase.forward(r.host, route, r.captures, r.path, r.listener, r.stamp, r)
        r.forwarded = true
        responded = plan.send and plan.send(r) -- the response may be an error page from another Service
        if not responded and not exit.permits(r, "backend") then
            return refuse_at_exit(r, "a filter has changed the path or the method, so the except "
                .. "of a policy no longer holds")
        end
        -- The "ready" hooks see the final request. For example, the cache computes its key there.
        if not responded and plan.ready then
            plan.ready(r)
        end
        if not r.cache then -- with caching, nginx writes the headers itself, and only on a miss
            phase.write_head(has_plain_headers, r)
        end
    end

    function self.run()
        local r = requests[request_key()]
        -- r is nil if the route's filters were removed. Such a route keeps using this location until the next reload.
        if r then
            run(r)
        end
    end

    --- Run the filters in the router's phase, if none of them needs a later one.
    -- @tparam table r a request without a body, for which begin() has been called
    -- @treturn boolean false if the request must still enter the nginx location of its route
    function self.run_early(r)
        if not r.route.plan.early then
            return false
        end
        requests[request_key()] = nil
        local has_plain_headers = r.has_plain_headers
        run(r, has_plain_headers)
        -- A plugin sets r.needs_profile for changes that only work in the route's location, such as a new body.
        -- The filters do not run again there, because the request was unregistered above.
        return not (r.needs_profile and r.forwarded)
    end

    --- Run the hooks for the response headers, in nginx's header filter phase.
    function self.header()
        local r = requests[request_key()]
        if not r then
            return deps.fallback_header_filter and deps.fallback_header_filter()
        elseif r.forwarded and r.route.plan.received then
            -- The "received" hooks see a backend's response before any "header" hook changes it.
            r.route.plan.received(r)
        end
        local hook = r.route.plan.header
        if hook then
            hook(r)
        end
        if r.last_changes then -- changes that were postponed, so that no filter can undo them
            for _, change in ipairs(r.last_changes) do
                change()
            end
        end
    end

    --- @treturn boolean|nil true if a filter has failed, and the response must be cut off
    function self.body()
        local r = requests[request_key()]
        local hook = r and r.route.plan.body
        return hook and hook(r)
    end

    function self.log()
        local key = request_key()
        local r = requests[key]
        requests[key] = nil
        local hook = r and r.route.plan.log
        if hook then
            hook(r)
        end
    end

    --- End the filters of a request that goes to another route.
    -- @param state becomes r.carried on the new route
    -- @treturn boolean false if access control forbids the restart
    function self.leave(r, state)
        if not exit.permits(r, "restart") then
            return false
        end
        self.log() -- runs the "log" hooks of the old route, and unregisters the request
        -- The request may end before it reaches the new route, so nothing here may point into its memory.
        restarting[request_key()] = {
            state = state, removed = r.removed, withheld = r.withheld,
            sent_cookies = r.sent_cookies and tostring(r.sent_cookies),
            step = r.step or r.step_before_restart, request_id = r.get("hg_id"),
        }
        return true
    end

    return self
end

return _M

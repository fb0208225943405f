--- Runs the filters of a route, such as CORS or authentication; on the wire they are its "steps".
-- The router sends requests of such routes into a location with three more phases, unless it can
-- run all their filters itself. Other requests never come here. docs/internals/pdk.md describes the
-- hooks.
local filter_list = require "headgate.route.filter_list"

local _M = {}

local HOOKS = {
    "first", "limit", "access", "choose", "send", "error", "received", "header", "body", "log",
    "refuses", "arrived", "ready",
}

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

--- Chain a hook behind others. Closures instead of a list: LuaJIT compiles short loops badly.
local function chain(before, hook, conf)
    if not before then
        return function(r) return hook(conf, r) or false end
    end
    return function(r) return before(r) or hook(conf, r) or false end
end

--- Make one function for each hook that the filters of a route have. An unknown filter raises an
-- error, because it may be a check.
local function make_plan(kinds, route)
    local plan, known = { early = true }, {}
    for _, kind in ipairs(kinds) do
        local conf, hooks = route.steps[kind.name], kind.hooks
        if conf and (not kind.part or conf[kind.part]) then
            known[kind.name] = true
            conf = hooks.build and hooks.build(conf, route) or conf
            plan.judges_clients = plan.judges_clients or conf.judges_clients
            plan.early = plan.early and hooks.early and hooks.early(conf) or false
            for _, name in ipairs(HOOKS) do
                plan[name] = hooks[name] and chain(plan[name], hooks[name], conf) or plan[name]
            end
        end
    end
    for name in pairs(route.steps) do
        if not known[name] then
            error("unknown step " .. name, 0)
        end
    end
    return plan
end

--- @treturn boolean|nil true if the request was answered
local function refused(r, plan)
    local phase, route = r.phase, r.route
    if plan.first and plan.first(r)
        or route.to_https and r.listener ~= "https"
        and phase.redirected(route.to_https, r.get("host"), r.path, r.listener, r.stamp) then
        return true
    end
    if route.maxBody and r.body_length() > route.maxBody then
        return r:answer(413)
    end
    if plan.limit and not r.is_page and plan.limit(r) then
        return true
    end
    if not plan.judges_clients then
        local admitted = r:admitted()
        if not admitted then
            return r:answer(admitted == nil and 503 or 403)
        end
    end
    return plan.access and plan.access(r)
end

--- Read a body of unknown length, so that the router can refuse it: after the balancer's refusal,
-- error_page would get a 502. lua-nginx-module 0.10.26 cannot do that for HTTP/2.
-- @treturn boolean|nil true if the request was answered
local function measure_body(r)
    if r.route.maxBody and r.body_length() < 0 and not r:streams() and not r.explaining then
        if not r:reserve_body(-1) then
            return r:answer(507)
        end
        pcall(r.phase.ngx.req.read_body)
    end
end

--- @tparam table o kinds: of load(); place: see handover.lua; state; report; exit: ngx.exit;
--   metatable: of pdk/request.lua; unknown: the header filter of other requests, or nil
-- @treturn table begin(r) and run_early(r), for the router; and the phases run(), error(status),
--   header(), body() and log()
function _M.new(o)
    local place, request_mt = o.place, o.metatable
    -- Not ngx.ctx, which ngx.exec and error_page clear.
    local requests, carried = {}, {}
    local self = {}

    --- @treturn table|false false if this worker cannot run the filters
    local function plan_of(r)
        local route = r.route
        if route.plan == nil then
            local ok, plan = pcall(make_plan, o.kinds, route)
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
    --   request.lua lends to filters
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
            if r.phase.ngx.req.is_internal() then
                r.restarted, r.carried, r.removed = true, left.state, left.removed
            end
        end
        r.runner, requests[at] = self, setmetatable(r, request_mt)
        return true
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
        if plan.arrived and plan.arrived(r) or refused(r, plan) then
            return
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
        if not (plan.send and plan.send(r)) and plan.ready then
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
    function self.leave(state, removed)
        self.log()
        carried[place()] = { state = state, removed = removed }
    end

    return self
end

return _M

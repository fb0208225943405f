--- Runs the optional steps of a route, such as CORS or authentication. The router sends requests of
-- such routes into a location with three more phases; other requests never come here.
--
-- A kind of step is a module in steps/ whose new(env) returns any of these hooks:
--
--   build(conf, route)  prepares the pushed settings in place, before their first use
--   first(conf, r)      before the redirect to https
--   limit(conf, r)      before the list of client addresses, which is skipped if a conf has
--                       judges_clients
--   access(conf, r)     after that list
--   choose(conf, r)     may set r.backend to the ID of an upstream
--   send(conf, r)       when the request is about to go to a peer
--   error(conf, r)      when nginx looks for an error page for r.status; true if there is one
--   received(conf, r)   for the response of a peer, before any header hook
--   header(conf, r)     for every response, including those of the gateway
--   log(conf, r)        at the end of every request
--   refuses(conf, r)    for checks that depend on the path: would they refuse r, which is another
--                       reading of the request r.served? It must change nothing.
--
-- r is the request: host, route, path, captures, stamp, explaining, forwarded (once it has a
-- backend), removed (see forwarding.lua), and the methods below. A step keeps its state in r[kind].
-- Hooks from first to send may yield, unless r.explaining is set, and end the request by returning
-- true.
-- A step may set keeps_path (the route's rewrite is skipped), is_page (limits are skipped) and
-- address_allowed (counts for "satisfy any"), and rerouted (a rewritten path that led to the same
-- route again, whose readings are judged).
local admits = require("headgate.http.address_list").admits

local _M = {}

local HOOKS = {
    "first", "limit", "access", "choose", "send", "error", "received", "header", "log", "refuses",
}

local request = {}
local request_mt = { __index = request }

--- Answer with an error status, or with the route's error page for it.
-- @treturn true
function request:answer(status, retry_after)
    self.phase.answer(status, retry_after, self)
    return true
end

--- Answer with a redirect. Unlike ngx.redirect, this takes any status.
-- @treturn true
function request:redirect(location, status)
    local ngx = self.phase.ngx
    ngx.header["Location"] = location
    ngx.exit(status)
    return true
end

--- Have the router look up another path. The steps of the new route find carried in r.carried.
-- @treturn true
function request:restart(path, carried)
    self.runner.leave(carried, self.removed)
    self.phase.ngx.exec(path, self.phase.get("args"))
    return true
end

--- The scheme that the client used: "http" or "https".
function request:scheme()
    if self.listener ~= "forwarded" then
        return self.listener
    end
    return self.phase.get("headgate_scheme") == "https" and "https" or "http"
end

--- The host that the request was routed by, with the port that the client wrote behind it. It is
-- never that of X-Forwarded-Host: checks decide by it.
function request:authority()
    local name, written = self.phase.get("host") or "", self.phase.get("headgate_host") or ""
    if name == written or name == "" then
        return written
    end
    return name .. (written:match(":%d+$") or "")
end

--- Check the client against the route's list of addresses.
-- @treturn boolean|nil true if there is no list; nil if the list is missing from the state
function request:admitted()
    local name, phase = self.route.clients, self.phase
    if not name then
        return true
    end
    local list = phase.clients:get(name, self.stamp)
    if not list then
        return nil
    end
    return admits(list, phase.get("binary_remote_addr"))
end

--- Add a sentence to the output of `headgate explain`.
function request:note(text)
    if self.explaining then
        self.phase.note(text)
    end
end

--- Load the modules of filter/order.lua.
-- @tparam table env is passed to each of them
-- @treturn table list of { name, hooks }
function _M.load(env)
    local kinds = {}
    for i, kind in ipairs(require "headgate.filter.order") do
        kinds[i] = { name = kind.name, hooks = require("headgate.filter." .. kind.module).new(env) }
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

--- Make one function for each hook that the steps of a route have. Raises an error if a kind is
-- unknown: it may be the one that keeps clients out.
local function make_plan(kinds, route)
    local plan, known = {}, {}
    for _, kind in ipairs(kinds) do
        local conf, hooks = route.steps[kind.name], kind.hooks
        if conf then
            known[kind.name] = true
            conf = hooks.build and hooks.build(conf, route) or conf
            plan.judges_clients = plan.judges_clients or conf.judges_clients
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
        and phase.redirected(route.to_https, phase.get("host"), r.path, r.listener, r.stamp) then
        return true
    end
    if route.maxBody and phase.body() > route.maxBody then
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

--- @tparam table o kinds: of load(); place: see handover.lua; state; report; exit: ngx.exit
-- @treturn table begin(r), for the router; and the phases run(), error(status), header() and log()
function _M.new(o)
    local place = o.place
    -- Not ngx.ctx, which ngx.exec and error_page clear.
    local requests, carried = {}, {}
    local self = {}

    --- @treturn table|false false if this worker cannot run the steps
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

    --- Would the steps of a route refuse another reading of a request? See ambiguity.lua.
    function self.refuses(r)
        local plan = plan_of(r)
        return not plan or plan.refuses and plan.refuses(setmetatable(r, request_mt))
    end

    --- @tparam table r host, route, path, captures, stamp, listener, explaining; phase: what
    --   request.lua lends to steps
    -- @treturn boolean false if this worker cannot run the steps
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
                r.carried, r.removed = left.state, left.removed
            end
        end
        r.runner, requests[at] = self, setmetatable(r, request_mt)
        return true
    end

    function self.error(status)
        local r = requests[place()]
        local hook = r and r.route.plan.error
        if not hook then
            return o.exit(status)
        end
        r.status = status
        if not hook(r) then
            return o.exit(r.status)
        end
    end

    function self.run()
        local r = requests[place()]
        if not r then
            return -- the route has lost its steps, and keeps this profile until the next reload
        end
        local phase, route = r.phase, r.route
        local plan = route.plan
        if refused(r, plan) then
            return
        end
        if route.origin then
            return phase.elsewhere(route, r.captures, r.path)
        end
        r.stamp = o.state:stamp() -- a step may have waited
        if plan.choose and plan.choose(r)
            or (r.judged or r.rerouted) and phase.ambiguous(r) then
            return
        end
        phase.forward(r.host, route, r.captures, r.path, r.listener, r.stamp, r)
        r.forwarded = true
        if plan.send then
            plan.send(r)
        end
    end

    function self.header()
        local r = requests[place()]
        if r and r.forwarded and r.route.plan.received then
            r.route.plan.received(r)
        end
        local hook = r and r.route.plan.header
        if hook then
            hook(r)
        end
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

    --- End the steps of a request that goes to another route.
    function self.leave(state, removed)
        self.log()
        carried[place()] = { state = state, removed = removed }
    end

    return self
end

return _M

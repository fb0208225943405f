--- Applies the backend policy of a route to each try: deadlines, retries, sessions and TLS. nginx
-- cannot pause before a retry, so a failed try ends in error_page, whose location waits and passes
-- the request on again.
local balancer = require "headgate.upstream.balancer"
local fits = require("headgate.ffi.layout").fits
local native = require "headgate.ffi.native"
local pools = require "headgate.upstream.policy.pools"
local REFUSED = require("headgate.upstream.peers").REFUSED
local reasons = require "headgate.telemetry.reason"
local respond = require "headgate.http.respond"
local resumable = require "headgate.upstream.affinity.resumable"

local ceil, huge, max, min = math.ceil, math.huge, math.max, math.min

local _M = {}

local CLIENT_CLOSED, BAD_GATEWAY, GATEWAY_TIMEOUT = 499, 502, 504
local BODIES = { [BAD_GATEWAY] = "502 Bad Gateway\n", [GATEWAY_TIMEOUT] = "504 Gateway Time-out\n" }
local NOT_IDEMPOTENT = { POST = true, PATCH = true, LOCK = true }
local JITTER = 0.25

--- Every upstream with several clusters has an affinity, even if it has no sessions.
local function is_sticky(upstream)
    if upstream.clusters then
        return upstream.clusters.has_sessions
    end
    return upstream.affinity ~= nil
end

--- @tparam table o ngx; get: reads variables of nginx; get_request: of resty.core.base; place: see
--   handover.lua; state; tls: pushed settings, built by tls.lua; sessions; now; random;
--   closed: see ffi/connection.lua
-- @treturn table used: true once a request had a policy; and the functions below
function _M.new(o)
    local ngx, get, place, now = o.ngx, o.get, o.place, o.now
    local requests, kept = {}, pools.new(now)
    local self = { used = false }

    --- The end of the current request.
    function self.finish()
        local at = place()
        local d = requests[at]
        requests[at] = nil
        if d and d.lease then
            kept:release(d.lease)
        end
    end

    --- Apply a policy to the current request.
    -- @tparam table d each is optional: total, try, backoff in seconds; retries; codes; streamed:
    --   the body can be sent only once; session, with bound: the name of its peer; request: that of
    --   the filters, for its error pages. It gets new_peer where a session is to begin.
    function self.begin(d)
        self.finish()
        self.used, requests[place()] = true, d
    end

    --- Let a subrequest use the policy of its request, by their places. nil ends that.
    function self.lend(from, to)
        requests[to] = from and requests[from]
    end

    --- Begin, and speak TLS by pushed settings.
    -- @treturn string|nil the pool; nil if the settings are missing or unusable
    function self.secure(name, upstream, http2, d)
        local tls = d and d.tls or o.tls:get(name, o.state:stamp())
        if not tls or not upstream then
            return nil
        end
        d = d or {}
        d.tls, d.lease = tls, kept:take(http2 and name .. " h2" or name, upstream.runtime)
        self.begin(d)
        return d.lease.name
    end

    function self.lift_deadline()
        native.hooks().lift_deadline(o.get_request())
    end

    local function choose(d, upstream, ctx, pick)
        local own = d.bound and o.sessions.peer(d.session, upstream.runtime, d.bound)
        ctx.any = false
        local peer = own and resumable(own, ctx.tried) and own
        if peer and upstream.clusters and not upstream.clusters:resume_session(peer) then
            peer = nil
        end
        if not peer and upstream.affinity then
            peer = upstream.affinity:pick(upstream, ctx, pick)
        elseif not peer then
            peer = pick(upstream, ctx)
        end
        d.new_peer = d.session and peer ~= own and not (own and own.full) and peer
        return peer
    end

    -- Replaces the affinity of the upstream.
    local picker = {}
    function picker.pick(_, view, ctx, pick)
        local d, tried = requests[place()], ctx.tried
        ctx.tried = tried or d.tried
        local peer = choose(d, view.upstream, ctx, pick)
        ctx.tried = tried
        -- A peer that was tried is better than one that is known to be down.
        if d.tried and not tried and (not peer or peer.blocked) then
            d.tried = nil
            peer = choose(d, view.upstream, ctx, pick)
        end
        d.address = peer and peer.address
        return peer and (not d.lease or pools.claim(d.lease, peer.address)) and peer or nil
    end

    local NO_TLS = {}

    local function begin_try(d)
        d.deadline = d.deadline or now() + (d.total or huge)
        local seconds, tls = min(d.deadline - now(), d.try or huge), d.tls or NO_TLS
        local codes = d.codes and d.retries > 0 and not d.streamed and d.codes or nil
        if seconds == huge and not d.codes and not d.tls then
            return
        end
        if not fits.upstream or not native.hooks().begin_try(o.get_request(),
            seconds < huge and max(1, ceil(seconds * 1000)) or 0, codes, tls.context,
            tls.server_name, tls.names) then
            error("this build of nginx does not support timeouts, retry and BackendTLSPolicy", 0)
        end
    end

    local function sent()
        local _, nothing = balancer.unsent(get("upstream_bytes_sent"))
        return not nothing
    end

    --- The balancer phase is about to pick a peer.
    -- @tparam boolean|nil dropped the last try has used a keepalive connection that was closed
    -- @treturn table the upstream to pick from
    -- @treturn boolean|nil true if a try has failed that only retry() may repeat
    function self.balance(upstream, failure, dropped)
        local d = requests[place()]
        if not d then
            return upstream
        end
        d.runtime = upstream.runtime
        -- retry() would choose another peer, but a dropped connection must not move a session.
        local keeps_peer = dropped and (d.bound or is_sticky(upstream))
        if failure and d.retries and sent() and not keeps_peer then
            return upstream, true
        end
        begin_try(d)
        upstream.view = upstream.view
            or setmetatable({ affinity = picker, upstream = upstream }, { __index = upstream })
        return upstream.view
    end

    -- Not nginx's page, which would lead here again.
    local function fail(status, d)
        return d and d.request and d.request:error_page(status)
            or respond(ngx, status, BODIES[status] or status .. "\n", "text/plain; charset=utf-8")
    end
    self.fail = fail

    local function last(variable)
        return tonumber((get(variable) or ""):match("[%d.]*$"))
    end

    --- A peer may have acted on a request that it did not answer.
    local function repeatable(d)
        return not d.streamed and not last("upstream_header_time")
            and not (NOT_IDEMPOTENT[get("request_method")] and sent())
    end

    --- Count a failed try, unless the balancer has.
    -- @treturn string the mark of the request without a peer (upstream/runtime/requests.lua)
    local function settle(d, status)
        local mark = get("headgate_peer") or ""
        local address = mark:sub(-1) ~= REFUSED and d.address or nil
        return d.runtime:failed(address, status, get("upstream_header_time"), mark)
    end

    --- @treturn boolean false if the client has left meanwhile
    local function wait(seconds)
        while seconds > 0 do
            ngx.update_time()
            ngx.sleep(min(seconds, 1) + 0.002) -- nginx rounds both the time and the pause down
            if o.closed() then
                return false
            end
            seconds = seconds - 1
        end
        return true
    end

    --- rewrite_by_lua after a 502 or 504 of nginx: answer, or wait and let it try again.
    function self.retry()
        local d = requests[place()]
        local status = last("upstream_status") == GATEWAY_TIMEOUT and GATEWAY_TIMEOUT
            or balancer.real_status(get, BAD_GATEWAY)
        if not d or not d.runtime then
            return fail(status, d)
        end
        local dropped = d.codes and native.hooks().dropped(o.get_request()) or 0
        d.new_peer = nil
        if (d.retries or 0) == 0 or dropped == 0 and not repeatable(d) then
            return fail(status, d)
        end
        local runtime, mark = d.runtime, settle(d, dropped > 0 and dropped or status)
        ngx.var.headgate_peer = mark .. REFUSED
        -- A session stays with a peer that answers.
        if d.address and not (d.bound and dropped > 0) then
            d.tried = d.tried or {}
            d.tried[d.address] = true
        end
        local pause, left = d.backoff * (1 + JITTER * o.random()), d.deadline - now()
        if not wait(min(pause, left)) then
            return reasons.exit(ngx, CLIENT_CLOSED, "client-closed")
        end
        if now() >= d.deadline then
            return fail(GATEWAY_TIMEOUT, d)
        end
        runtime:note("retries")
        d.retries, d.runtime, ngx.var.headgate_peer = d.retries - 1, nil, mark
    end

    return self
end

return _M

--- Sends an admitted request to a backend of its route. It picks the upstream, applies the limits
-- on bodies and on concurrent requests, and prepares the headers. The endpoint is picked later, by
-- upstream/balancer.lua.
local ADMITTED = require("headgate.upstream.peers").ADMITTED
local OF_TUNNEL = require("headgate.upstream.balancer").OF_TUNNEL
local OVERLOAD_RETRY = require("headgate.overload.shedding").RETRY_AFTER
local for_large_body = require("headgate.route.matching.hosts").for_large_body
local new_dispatch = require("headgate.route.dispatch").new
local reasons = require "headgate.telemetry.reason"
local split = require "headgate.route.split"
local with_body_limit = require("headgate.upstream.balancer").with_body_limit

local _M = {}

--- Must the connection to the peer be closed after the request that was just admitted?
local function is_single_use(runtime)
    return runtime.limited and runtime:exceeds_keepalive_share()
end

-- Seconds after which a client may try a large body again.
local BODIES_RETRY = 5

--- A route for one body of unknown length, whose policy tells the balancer the limit.
local function for_unknown_length(route)
    local policy = with_body_limit(route.policy, route.maxBody)
    return setmetatable({ policy = policy }, { __index = route })
end

--- @tparam table context see request.lua
-- @tparam table o
--   upstreams       the pushed upstreams
--   random          as math.random
--   rewrite_target  see rewrite_target.lua
--   peers           see upstream/peers.lua; nil for requests that must not count
--   bodies          see bodies.lua; nil if bodies on disk are not limited
-- @treturn table forward and divert. The caller sets route_again, a function(scheme)
function _M.new(context, o)
    local ngx = context.ngx
    local var = ngx.var
    local get = context.variables.get
    local body_length = context.variables.body
    local config = context.config
    local own_headers = config.own_headers
    local state = context.state
    local handover = context.handover
    local metrics = context.metrics
    local answer = context.responses.answer
    local lack_backend = context.responses.lack_backend
    local remove_forged = context.headers.remove_forged
    local set_request_id = context.headers.set_request_id
    local write_head = context.headers.write
    local has_room = context.shedding and context.shedding.admit_to_backend
    local upstreams = o.upstreams
    local rewrite_target = o.rewrite_target
    local peers = o.peers
    local bodies = o.bodies
    local uploads = context.uploads
    local dispatch = new_dispatch(context)
    local self = {}

    --- Count a request that leaves the cluster: it may come back.
    -- @treturn boolean false when it has done so too often
    local function count_hop()
        local rounds = get("hg_loop")
        if rounds == "" then
            return false
        end
        ngx.req.set_header("CDN-Loop", rounds)
        return true
    end

    --- Wait until an upstream with limits admits the request. If X-Accel-Redirect brought the
    -- request here again, its first part is finished first.
    local function wait_for_admission(upstream)
        if peers.any_counted then
            peers:finished(handover.upstream() or "", 0, get)
            var.headgate_peer = ""
        end
        if not upstream.runtime.bounded then
            return true
        end
        local ok, retry_after = upstream.runtime.admission:enter()
        if ok then
            var.headgate_peer = ADMITTED
        end
        return ok, retry_after
    end

    --- A rewrite can fail after the admission, and before the upstream is handed to the log phase.
    local function leave_unless_dispatched(id)
        peers.defer(function()
            if not handover.upstream() and get("headgate_peer") == ADMITTED then
                peers:finished(id, 0, get)
                var.headgate_peer = ""
            end
        end)
    end

    --- Send "Connection: close", for a connection that will not be kept (limited.lua).
    -- The peer then closes first, and TIME_WAIT blocks no source port of this host.
    -- @treturn boolean the header is set
    local function announce_close(r)
        if get("headgate_connection") ~= "" then
            return false
        end
        var.headgate_connection = "close"
        if r then
            r.connection = true
        end
        return true
    end

    --- Send a request on to a backend of its route.
    -- @tparam table|nil r the request of filters.lua, which is in its profile already
    function self.forward(host, route, captures, path, scheme, stamp, r)
        local length = body_length()
        if length ~= 0 and route.inline and (length < 0 or length > route.inline) then
            route = for_large_body(route)
        end
        if route.maxBody and length > route.maxBody then
            -- nginx's own way: it asks for no body, and closes the connection behind its answer.
            return reasons.exit(ngx, 413, "body-too-large")
        end

        -- Find the upstream.
        local id = r and r.backend or route.backend
            or split.pick(route.backends, route.bounds, o.random)
        local upstream = upstreams:get(id, stamp)
        -- A push may have given the route another backend, and deleted this one, since the match.
        if not upstream and r then
            upstream = not r.explaining and upstreams:last(id)
        elseif not upstream then
            state:refresh() -- a push tells the other workers only at its end
            if state:stamp() ~= stamp then
                return self.route_again(scheme)
            end
        end
        if not upstream then
            return answer(503, r and r.no_backend_reason or "route-closed", nil, r)
        elseif upstream.count == 0 and lack_backend(r, "no-endpoints") then
            return
        end

        -- Apply the limits of the gateway and of the upstream.
        if has_room and not has_room(id) and lack_backend(r, "overloaded", OVERLOAD_RETRY) then
            return
        end
        if upstream.outside and not count_hop() then
            return answer(508, "loop-detected", nil, r)
        end
        local copy = r and r.location_copy
        if length ~= 0 then
            if uploads and not r then
                copy = uploads.choose_copy(host, route, length)
            end
            local streamed = copy or config.streaming[route.profile or ""]
            if streamed and uploads and not uploads.admit_streamed(route, length) then
                return answer(503, "overloaded", OVERLOAD_RETRY, r)
            elseif not streamed and bodies
                and not bodies:enter(host.name, length, route.maxBody, route.profile, route) then
                return answer(507, "no-body-space", BODIES_RETRY, r)
            end
        end
        if peers and not (r and r.cache_only) then
            local ok, retry_after = wait_for_admission(upstream)
            if not ok and lack_backend(r, "backend-busy", retry_after) then
                return
            elseif route.rewrite and upstream.runtime.bounded then
                leave_unless_dispatched(id)
            end
        end

        -- Write the request. With filters, guarded.lua and filters.lua take care of the headers.
        local target = route.rewrite and not (r and r.keeps_path)
            and rewrite_target(route, captures, path) or nil
        local single_use = is_single_use(upstream.runtime)
        local closes = single_use and announce_close(r)
        local usual = r and r.usual
        if not r then
            usual = remove_forged(scheme ~= "forwarded" and not own_headers[route.profile or ""])
            set_request_id()
            write_head(not closes and usual)
        end
        if metrics and not usual and not handover.upstream() then
            metrics:opened()
        end
        if length < 0 and route.maxBody then
            route = for_unknown_length(route)
        end
        local policy = route.policy
        -- Gateway API has no field for how long a WebSocket or a stream may be silent.
        if host.listener then
            handover.allow_long_stream(route.fixedTimeout and "events" or "unsized")
            if not usual and (get("headgate_upgrade") or "") ~= "" then
                policy = OF_TUNNEL .. (policy or "")
            end
        end
        return dispatch(route, upstream, id, target, r, policy, single_use, copy)
    end

    --- Send a request that ended in r.status to another upstream.
    -- @treturn boolean false if that one cannot take it
    function self.divert(r, id, target)
        local upstream = upstreams:get(id, state:stamp())
        if not upstream or upstream.count == 0 or upstream.outside and not count_hop() then
            return false
        end
        if r.forwarded then
            peers:finished(handover.upstream(), r.status, get)
            var.headgate_peer = ""
            handover.give(id)
        end
        if not wait_for_admission(upstream) then
            return false
        end
        dispatch({}, upstream, id, target, r, nil, is_single_use(upstream.runtime))
        return true
    end

    return self
end

return _M

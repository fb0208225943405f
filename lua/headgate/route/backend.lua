--- Sends a request that has passed its access checks to a backend of its route.
--
-- `r` is nil if the route has no request object.

-- An upstream may limit its concurrent requests. A request must then take one of its "slots" before it is forwarded, and release the slot
-- when it ends. The nginx variable $headgate_peer records the slot. Its value ADMITTED means "has a slot, but no endpoint (peer) yet".
local ADMITTED = require("headgate.upstream.peers").ADMITTED
local TUNNEL_POLICY_PREFIX = require("headgate.upstream.route_policy").TUNNEL_POLICY_PREFIX
local OVERLOAD_RETRY = require("headgate.overload.shedding").RETRY_AFTER
local for_large_body = require("headgate.route.matching.hosts").for_large_body
local new_dispatch = require("headgate.route.dispatch").new
local reasons = require "headgate.telemetry.reason"
local split = require "headgate.route.split"
local with_body_limit = require("headgate.upstream.route_policy").with_body_limit

local _M = {}

--- Idle connections can exhaust an endpoint too, so the workers divide an endpoint's concurrency limit among them.
local function must_close_connection(runtime, r)
    if not runtime.has_peer_limit then
        return false
    elseif r and r.awaited_upstream then -- Nobody knows how many connections this worker will have after the wait.
        return runtime.keepalive_share < runtime.peer_limit
    end
    return runtime:exceeds_keepalive_share()
end

-- Seconds after which a client may try a large body again.
local BODY_RETRY_AFTER = 5
-- Passed to peers:finished() in place of an HTTP status, when the call only has to release a concurrency slot.
local NO_STATUS = 0

--- Return a per-request copy of the route for a body of unknown length. The size of such a body is only known after nginx has read it, so
-- the balancer has to enforce route.maxBody. The copy adds that limit to route.policy, the string with the balancer's settings.
local function copy_with_body_limit(route)
    local policy = with_body_limit(route.policy, route.maxBody)
    return setmetatable({ policy = policy }, { __index = route })
end

--- @tparam table deps
--   upstreams       the upstreams that the daemon has pushed to nginx
--   random          works like math.random
--   rewrite_target  applies the route's path rewrite; see rewrite_target.lua
--   peers           counts requests in progress per endpoint (upstream/peers.lua); nil if requests must not be counted
--   is_login        reports whether the request is a step of a Windows login
--   bodies          limits the disk space of request bodies (bodies.lua); nil if there is no limit
-- @treturn table with forward, continue, await_admission and divert. The caller must set its field route_again, a function(scheme) that
--   restarts routing.
function _M.new(context, deps)
    local ngx = context.ngx
    local var = ngx.var
    local get = context.variables.get
    local set = context.variables.set
    local body_length = context.variables.body_length
    local config = context.config
    -- A "profile" is a named nginx location with its own proxy settings. A route without a profile is served from "location /".
    -- In some profiles, nginx.conf does not clear the forwarding headers that the client has sent, so Lua must do it.
    local profiles_keeping_client_headers = config.own_headers
    local state = context.state
    local handover = context.handover
    local metrics = context.metrics
    local send_error = context.responses.send_error
    local reject_unavailable = context.responses.reject_unavailable
    local remove_forged = context.headers.remove_forged
    local set_request_id = context.headers.set_request_id
    local passes_load_shedding = context.shedding and context.shedding.admit_to_backend
    local upstreams = deps.upstreams
    local rewrite_target = deps.rewrite_target
    local peers = deps.peers
    local bodies = deps.bodies
    local uploads = context.uploads
    local limited = context.limited
    local dispatch = new_dispatch(context)
    local moved_requests = {} -- the routing results of the requests in a "_waiting" location, by request key
    local self = {}

    --- A backend outside the cluster might send the request back to this gateway.
    local function add_cdn_loop_hop()
        -- nginx.conf makes $hg_loop empty after five passes through headgate.
        local loop_header = get("hg_loop")
        if loop_header == "" then
            return false
        end
        ngx.req.set_header("CDN-Loop", loop_header)
        return true
    end

    local function record_slot(r)
        var.headgate_peer = ADMITTED
        if r and r.cache then
            r.has_slot = true -- The cache releases it after a hit.
        end
    end

    --- @return whether the request is admitted; if not, also the value for its Retry-After header, and the failure reason
    local function take_slot(upstream, r, read_body)
        local ok, retry_after, reason = upstream.runtime.admission:enter(r, read_body)
        if ok then
            record_slot(r)
        end
        return ok, retry_after, reason or "backend-busy"
    end

    --- A Windows login is never cached, and must not wait while it holds one of the few pools for logins.
    local function may_be_cached(r)
        local method = r.cache and get("request_method")
        return (method == "GET" or method == "HEAD") and body_length() == 0 and not deps.is_login()
    end

    --- If X-Accel-Redirect has restarted the request, first release the slot of its previous backend request.
    -- @return the same as take_slot()
    local function wait_for_admission(upstream, r, read_body)
        if peers.any_counted then -- false as long as no upstream counts its requests in progress
            peers:finished(handover.upstream() or "", NO_STATUS, get)
            var.headgate_peer = ""
        end
        local has_concurrency_limit = upstream.runtime.has_concurrency_limit
        if not has_concurrency_limit then
            return true
        end
        local admission = upstream.runtime.admission
        if not (r and admission.queue_size > 0 and may_be_cached(r)) then
            return take_slot(upstream, r, read_body)
        elseif admission:enter_at_once() then
            record_slot(r)
        else
            -- The cache key is known only after all filters. The cache then calls await_admission(), unless it can respond.
            r.awaited_upstream = upstream
        end
        return true
    end

    function self.await_admission(r)
        local ok, retry_after, reason = take_slot(r.awaited_upstream, r)
        if not ok then
            reject_unavailable(r, reason, retry_after) -- On a route with a cache, this sends nothing yet.
        end
    end

    --- Register a cleanup that releases the concurrency slot if the request ends before it is dispatched, which happens when the path
    -- rewrite fails. Normally the log phase releases the slot, but it only knows the upstream of a dispatched request.
    local function release_unless_dispatched(upstream_id)
        peers.defer(function()
            if not handover.upstream() and get("headgate_peer") == ADMITTED then
                peers:finished(upstream_id, NO_STATUS, get)
                var.headgate_peer = ""
            end
        end)
    end

    --- Send "Connection: close" to the backend, for a connection that will not be reused.
    -- The backend then closes first, so the socket does not stay in TIME_WAIT here, where it would block a source port.
    local function announce_close()
        -- Keep a Connection header that has already been chosen, for example for a WebSocket upgrade.
        if get("headgate_connection") == "" then
            var.headgate_connection = "close"
        end
    end

    --- The maps of these variables give empty results unless the client asks for an upgrade. Setting them saves nginx that work.
    local function skip_upgrade_maps()
        if context.explain then
            return -- `explain --manifests` runs a proxy without listeners, in which nothing uses the variables, so they cannot be set.
        end
        set("headgate_upgrade", "")
        set("headgate_connection", "")
        set("headgate_pod_upgrade", "")
    end

    --- The location limits a body of unknown length only roughly. The balancer would reject it too, but only after the wait.
    local function body_reader(route)
        return function()
            ngx.req.read_body()
            if route.maxBody and (tonumber(get("content_length")) or 0) > route.maxBody then
                return reasons.exit(ngx, 413, "body-too-large")
            end
        end
    end

    --- @tparam boolean reads_body true if the body must be read while the request waits in a queue
    local function admit_and_dispatch(host, route, captures, path, scheme, upstream, upstream_id, body_bytes, reads_body, r,
                                      streaming_suffix)
        if peers and not (r and r.cache_only) then
            local ok, retry_after, reason = wait_for_admission(upstream, r, reads_body and body_reader(route))
            local rejected = not ok and reject_unavailable(r, reason, retry_after)
            if rejected then
                return
            elseif route.rewrite and upstream.runtime.has_concurrency_limit then
                -- The path rewrite below may fail, and end the request while it holds a slot.
                release_unless_dispatched(upstream_id)
            end
        end

        local snippet_has_set_path = r and r.keeps_path
        local target -- the path and query for the backend; nil lets nginx build them
        if route.rewrite and not snippet_has_set_path then
            target = rewrite_target(route, captures, path) or nil
        end
        local lacks_upgrade = r and r.lacks_upgrade
        if not r then
            -- Remove the forwarding headers that the client may have forged. Usually nginx.conf clears the well-known ones, and
            -- remove_forged can skip those. The exceptions are gateways with trusted proxies, and some profiles.
            local has_trusted_proxies = scheme == "forwarded" -- such a gateway passes this word in place of "http" or "https"
            local cleared_by_nginx = not has_trusted_proxies and not profiles_keeping_client_headers[route.profile or ""]
            lacks_upgrade = remove_forged(cleared_by_nginx)
            set_request_id()
        end
        local is_upgrade = not lacks_upgrade and (get("headgate_upgrade") or "") ~= ""
        if is_upgrade then
            upstream.runtime.serves_upgrades = true
            if metrics and not handover.upstream() then -- a restarted request was counted at its first dispatch
                metrics:track_upgrade()
            end
        else
            skip_upgrade_maps()
        end
        local must_close = must_close_connection(upstream.runtime, r)
        if must_close then
            announce_close()
        end
        if body_bytes < 0 and route.maxBody then
            route = copy_with_body_limit(route)
        end
        local balancer_settings = route.policy
        -- Gateway API has no setting for the idle timeout of WebSockets and streams, so its routes get longer timeouts automatically.
        local is_gateway_api_route = host.listener
        if is_gateway_api_route then
            -- Say which responses get the longer timeout: "unsized" means all responses without a Content-Length. If the user has set a
            -- timeout (fixedTimeout), only event streams get it.
            handover.allow_long_stream(route.fixedTimeout and "events" or "unsized")
            if is_upgrade then
                balancer_settings = TUNNEL_POLICY_PREFIX .. (balancer_settings or "")
            end
        end
        return dispatch(route, upstream, upstream_id, target, r, balancer_settings, must_close, streaming_suffix)
    end

    --- This is a separate function because it creates a closure, with which LuaJIT could not compile forward().
    local function continue_in(location, arguments)
        local request_key = handover.place()
        moved_requests[request_key] = arguments
        peers.defer(function() moved_requests[request_key] = nil end)
        return ngx.exec(location)
    end

    function self.forward(host, route, captures, path, scheme, matched_version, r)
        local body_bytes = body_length() -- -1 if unknown
        if body_bytes ~= 0 then
            -- Some routes need their profile only for large bodies. Such a route is stored without its profile, so that small requests
            -- stay in "location /" and save an internal redirect. route.inline is its largest "small" body, and is nil for other routes.
            local max_small_body = route.inline
            if max_small_body and (body_bytes < 0 or body_bytes > max_small_body) then
                route = for_large_body(route)
            end
        end
        if route.maxBody and body_bytes > route.maxBody then
            -- Reject it as nginx does: do not ask for the body, and close the connection after the response.
            return reasons.exit(ngx, 413, "body-too-large")
        end

        local filter_choice = r and r.backend
        local upstream_id = filter_choice or route.backend or split.pick(route.backends, route.bounds, deps.random)
        local upstream = upstreams:get(upstream_id, matched_version)
        -- The upstream can be missing because of a race: the request matches a route to the Service v1, and then the daemon pushes a
        -- configuration that points the route to v2 and deletes v1.
        if not upstream and r then
            -- The route's filters have already run, so the request cannot start over. Send it to the endpoints that the deleted upstream
            -- last had.
            upstream = not r.explaining and upstreams:last(upstream_id)
        elseif not upstream then
            -- No filter has run, so the request can start over with the newer configuration. This worker is only notified when a push is
            -- complete, and the push may still be in progress, so ask for the newest state.
            state:refresh()
            if state:stamp() ~= matched_version then
                return self.route_again(scheme)
            end
        end
        if not upstream then
            -- A filter, such as the circuit breaker, may have given its own failure reason.
            return send_error(503, r and r.no_backend_reason or "route-closed", nil, r)
        elseif upstream.count == 0 then
            local rejected = reject_unavailable(r, "no-endpoints")
            if rejected then
                return
            end
        end

        if passes_load_shedding and not passes_load_shedding(upstream_id) then
            local rejected = reject_unavailable(r, "overloaded", OVERLOAD_RETRY)
            if rejected then
                return
            end
        end
        local is_looping = upstream.outside and not add_cdn_loop_hop()
        if is_looping then
            return send_error(508, "loop-detected", nil, r)
        end
        -- For streaming, nginx.conf has a copy of the route's location, whose name has a suffix such as "_streamed". On a route with
        -- filters, the choice has already been made, and is in r.location_copy.
        local streaming_suffix = r and r.location_copy
        local reads_body = false
        if body_bytes ~= 0 then
            if uploads and not r then
                streaming_suffix = uploads.choose_copy(host, route, body_bytes)
            end
            -- Some profiles always stream (config.streaming). A streamed body counts towards the limit on concurrent uploads, and a
            -- buffered body needs disk space.
            local streamed = streaming_suffix or config.streaming[route.profile or ""]
            if streamed then
                local admitted = not uploads or uploads.admit_streamed(route, body_bytes)
                if not admitted then
                    return send_error(503, "overloaded", OVERLOAD_RETRY, r)
                end
            elseif bodies then
                local reserved = bodies:reserve(host.name, body_bytes, route.maxBody, route.profile, route)
                if not reserved then
                    return send_error(507, "no-body-space", BODY_RETRY_AFTER, r)
                end
            end
            reads_body = limited and not streamed and limited.reads_body_in_queue(upstream.runtime, body_bytes, get)
        end
        if reads_body and not r then
            if not route.profile and limited.exceeds_default_limit(body_bytes) then
                return reasons.exit(ngx, 413, "body-too-large")
            end
            local location = limited.location_for_waiting(route.profile)
            if location then
                return continue_in(location, { host, route, captures or false, path, scheme, upstream, upstream_id, body_bytes })
            end
            reads_body = false
        end
        return admit_and_dispatch(host, route, captures, path, scheme, upstream, upstream_id, body_bytes, reads_body, r, streaming_suffix)
    end

    --- The rewrite_by_lua handler of the "_waiting" locations.
    function self.continue()
        local host, route, captures, path, scheme, upstream, upstream_id, body_bytes = unpack(moved_requests[handover.place()])
        return admit_and_dispatch(host, route, captures or nil, path, scheme, upstream, upstream_id, body_bytes, true)
    end

    --- Send a request that failed with r.status to another upstream, for example to fetch an error page.
    -- @treturn boolean false if that upstream cannot take the request
    function self.divert(r, upstream_id, target)
        local upstream = upstreams:get(upstream_id, state:stamp())
        if not upstream or upstream.count == 0 then
            return false
        end
        local is_looping = upstream.outside and not add_cdn_loop_hop()
        if is_looping then
            return false
        end
        if r.forwarded then
            peers:finished(handover.upstream(), r.status, get)
            var.headgate_peer = ""
            handover.set_upstream(upstream_id)
        end
        if not wait_for_admission(upstream) then
            return false
        end
        -- Pass an empty route, and nil for the balancer's settings, so that the original route's settings do not apply.
        dispatch({}, upstream, upstream_id, target, r, nil, must_close_connection(upstream.runtime))
        if context.isolate_login then
            context.isolate_login()
        end
        return true
    end

    return self
end

return _M

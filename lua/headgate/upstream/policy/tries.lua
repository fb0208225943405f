--- Applies a route's backend policy (timeouts, retries, session persistence and TLS) to each try of a request.
--
-- A policy may ask for a pause (back-off) before a retry, but nginx cannot wait between its own retries. So this module lets the try end in
-- an error. nginx then goes to an error_page location, where retry() waits. Afterwards that location proxies the request again.
--
-- A request first calls begin(), or secure() if it needs TLS. It then calls balance() before each try, retry() after a try that ended in
-- error_page, and finish() at its end.
local give_up_status = require "headgate.upstream.give_up_status"
local try_history = require "headgate.upstream.try_history"
local is_idempotent = require("headgate.http.methods").is_idempotent
local layout_matches = require("headgate.ffi.layout").fits
local native = require "headgate.ffi.native"
local pools = require "headgate.upstream.policy.pools"
-- A failure must count against its peer only once. Normally the log phase counts it, and finds the peer in the nginx variable
-- $headgate_peer, such as "10.0.0.1:80". If the balancer or retry() has already counted the failure, it appends this suffix, "-", to the
-- variable, and the log phase then skips it.
local FAILURE_COUNTED_SUFFIX = require("headgate.upstream.peers").REFUSED
local reasons = require "headgate.telemetry.reason"
local respond = require("headgate.http.respond").send
local can_resume_session = require "headgate.upstream.affinity.resumable"

local ceil, huge, max, min = math.ceil, math.huge, math.max, math.min

local _M = {}

local CLIENT_CLOSED, BAD_GATEWAY, GATEWAY_TIMEOUT = 499, 502, 504
local BODIES = { [BAD_GATEWAY] = "502 Bad Gateway\n", [GATEWAY_TIMEOUT] = "504 Gateway Time-out\n" }
-- A back-off is randomly extended by up to this fraction.
local JITTER = 0.25

--- An upstream that spans several Kubernetes clusters always has upstream.affinity, even without sessions, so it needs another test.
local function is_sticky(upstream)
    if upstream.clusters then
        return upstream.clusters.has_sessions
    end
    return upstream.affinity ~= nil
end

--- @tparam table deps
--   ngx          the ngx API
--   get          reads an nginx variable
--   get_request  from resty.core.base
--   place        function() returns the "request key", the memory address that identifies the current request; see route/handover.lua
--   state        the pushed state; see shared/state.lua
--   tls          the pushed TLS settings; get(name, stamp) returns them for the state version `stamp` (tls.lua)
--   sessions     see affinity/sessions.lua
--   now          function() returns monotonic seconds
--   random       math.random
--   closed       function() reports whether the client has disconnected; see ffi/connection.lua
-- @treturn table the functions below, and the flag `used`. The flag is false until this worker has seen a request with a policy, and the
--   balancer skips balance() until then.
function _M.new(deps)
    local ngx, get, request_key, now = deps.ngx, deps.get, deps.place, deps.now
    local policies = {} -- by request key
    local tls_pools = pools.new(now)
    local self = { used = false }

    function self.finish()
        local key = request_key()
        local policy = policies[key]
        policies[key] = nil
        if policy and policy.lease then
            tls_pools:release(policy.lease)
        end
    end

    --- @tparam table policy belongs to this request alone. All fields are optional:
    --   total, try  the timeouts of the whole request and of each try, in seconds
    --   retries     how many retries are left
    --   backoff     the seconds to wait before a retry
    --   codes       the response statuses that cause a retry
    --   streamed    true if the request body can be sent only once
    --   session     the route's settings for sticky sessions
    --   session_peer_name  identifies the peer of the client's session; it comes from the session token, which is a cookie or a header
    --   tls         the TLS settings for the backend, if the caller has already looked them up; see secure()
    --   request     the filters' request object, for custom error pages
    -- This module adds these fields, to keep the request's state from one try to the next:
    --   deadline         when the total timeout ends
    --   lease            the request's right to use a keepalive pool; see secure()
    --   runtime          tracks the health of the upstream's peers; nil until balance() has run for the current try
    --   current_address  the peer of the current try
    --   tried            the set of addresses that failed before a back-off
    --   was_sent         whether the failed try has sent a byte, if nginx has asked the balancer for another try
    --   new_peer         the peer for which the client must get a new session token, if any
    function self.begin(policy)
        self.finish() -- a request key is a reused memory address
        self.used = true
        policies[request_key()] = policy
    end

    --- Let a subrequest use the policy of its parent request. The response cache needs this to refresh an entry in the background.
    function self.share_policy(parent_key, subrequest_key)
        policies[subrequest_key] = policies[parent_key]
    end

    function self.stop_sharing_policy(subrequest_key)
        policies[subrequest_key] = nil
    end

    --- Like begin(), but also connect to the backend with the pushed TLS settings of the given name. `policy` may be nil. This function
    -- also leases a keepalive pool (pools.lua), so that the request never reuses a connection that was verified with other TLS settings.
    -- @treturn string|nil the name of the keepalive pool; nil if the settings are missing or unusable
    function self.secure(name, upstream, http2, policy)
        local tls = policy and policy.tls or deps.tls:get(name, deps.state:stamp())
        if not tls or not upstream then
            return nil
        end
        policy = policy or {}
        -- Requests may share a pool only if they have the same TLS settings and the same protocol.
        local settings_and_protocol = http2 and name .. " h2" or name
        policy.lease = tls_pools:take(settings_and_protocol, upstream.runtime)
        policy.tls = tls
        self.begin(policy)
        return policy.lease.name
    end

    -- Cancel the timeout that begin_try() below has set for the current try, for example when the connection becomes a WebSocket.
    function self.lift_deadline()
        native.hooks().lift_deadline(deps.get_request())
    end

    local function choose_peer(policy, upstream, ctx, pick_by_algorithm)
        local session_peer = policy.session_peer_name
            and deps.sessions.find_peer(policy.session, upstream.runtime, policy.session_peer_name)
        ctx.any = false
        if policy.session then
            ctx.adapts = false -- A session outlasts a pod's momentary backlog, so new sessions are spread evenly.
        end
        local peer
        if session_peer and can_resume_session(session_peer, ctx.tried) then
            peer = session_peer
        end
        -- In an upstream that spans several clusters, a tester can choose the cluster with a request header. resume_session() returns false
        -- if the session's peer is in another cluster than the chosen one.
        if peer and upstream.clusters and not upstream.clusters:resume_session(peer) then
            peer = nil
        end
        if not peer and upstream.affinity then
            peer = upstream.affinity:pick(upstream, ctx, pick_by_algorithm)
        elseif not peer then
            peer = pick_by_algorithm(upstream, ctx)
        end
        -- If the client has no session yet, or another peer was picked, start a new session: the filter that owns the policy reads
        -- policy.new_peer, and gives the client a token for it. But keep a session whose peer is merely at its concurrency limit (`full`).
        local session_peer_is_full = session_peer and session_peer.full
        local starts_session = policy.session and peer ~= session_peer and not session_peer_is_full
        policy.new_peer = starts_session and peer
        return peer
    end

    -- To take over the choice of the peer, balance() gives the balancer a wrapper that looks like the upstream, except that its `affinity`
    -- is this picker. The real upstream is in wrapper.upstream.
    local picker = {}
    function picker.pick(_, wrapper, ctx, pick_by_algorithm)
        local policy = policies[request_key()]
        -- After a back-off, the request looks new to the balancer, so ctx.tried is not set. retry() has kept the failed peers in
        -- policy.tried, so use that set for this choice, and restore ctx.tried afterwards.
        local tried_by_balancer = ctx.tried
        ctx.tried = tried_by_balancer or policy.tried
        local peer = choose_peer(policy, wrapper.upstream, ctx, pick_by_algorithm)
        ctx.tried = tried_by_balancer
        -- After a back-off, avoiding the failed peers may leave only blocked peers. In that case, forget the failed peers and choose again:
        -- a peer that has failed once is better than one that is known to be down.
        local follows_backoff = policy.tried and not tried_by_balancer
        local only_blocked_left = not peer or peer.blocked
        if follows_backoff and only_blocked_left then
            policy.tried = nil
            peer = choose_peer(policy, wrapper.upstream, ctx, pick_by_algorithm)
        end
        policy.current_address = peer and peer.address
        if not peer then
            return nil
        end
        -- Pools are reused. So the leased pool may still hold a connection to this peer that was verified with other TLS settings.
        if policy.lease and not pools.claim(policy.lease, peer.address) then
            return nil
        end
        return peer
    end

    local NO_TLS = {}

    local function begin_try(policy)
        if not policy.deadline then
            policy.deadline = now() + (policy.total or huge)
        end
        local timeout_seconds = min(policy.deadline - now(), policy.try or huge)
        local tls = policy.tls or NO_TLS
        -- The hooks discard a response with one of these statuses, so pass them only if a retry can follow.
        local statuses_to_discard
        if policy.codes and policy.retries > 0 and not policy.streamed then
            statuses_to_discard = policy.codes
        end
        -- A policy with statuses to retry needs the hooks even for its last try, so that they forget the statuses of the previous try.
        local needs_hooks = timeout_seconds ~= huge or policy.codes or policy.tls
        if not needs_hooks then
            return
        end
        local timeout_ms = 0 -- no timeout
        if timeout_seconds < huge then
            timeout_ms = max(1, ceil(timeout_seconds * 1000))
        end
        local applied = false
        if layout_matches.upstream then -- The hooks only work if our C declarations match the running nginx.
            applied = native.hooks().begin_try(deps.get_request(), timeout_ms, statuses_to_discard, tls.context, tls.server_name, tls.names)
        end
        if not applied then
            error("this build of nginx does not support timeouts, retry and BackendTLSPolicy", 0)
        end
    end

    local function request_was_sent()
        local _, last_try_unsent = try_history.count_unsent_tries(get("upstream_bytes_sent"))
        return not last_try_unsent
    end

    --- @tparam string|nil failure how the last try failed, as ngx.balancer reports it; nil if this is nginx's first try
    -- @tparam boolean|nil was_stale_connection whether the last try failed on a keepalive connection that the peer had closed
    -- @treturn table the upstream to pick from
    -- @treturn boolean|nil true if the balancer must give up. nginx then goes to the error_page location, where retry() takes over.
    function self.balance(upstream, failure, was_stale_connection)
        local policy = policies[request_key()]
        if not policy then
            return upstream
        end
        policy.runtime = upstream.runtime
        -- If `failure` is set, nginx is about to retry by itself, without a pause. If the request has reached the peer, stop that retry,
        -- and leave the decision to retry(), which applies the back-off and the route's number of retries.
        --
        -- There is one exception: a sticky session whose keepalive connection was stale. Its peer is fine, so let nginx try it again.
        -- retry() would choose another peer.
        local must_keep_peer = was_stale_connection and (policy.session_peer_name or is_sticky(upstream))
        policy.was_sent = failure and request_was_sent()
        local retries_with_backoff = policy.was_sent and policy.retries
        if retries_with_backoff and not must_keep_peer then
            return upstream, true
        end
        begin_try(policy)
        upstream.policy_wrapper = upstream.policy_wrapper
            or setmetatable({ affinity = picker, upstream = upstream }, { __index = upstream })
        return upstream.policy_wrapper
    end

    -- Send an error response directly. nginx's own error handling would lead to retry() again.
    local function fail(status, policy)
        local custom_page = policy and policy.request and policy.request:error_page(status)
        return custom_page or respond(ngx, status, BODIES[status] or status .. "\n", "text/plain; charset=utf-8")
    end
    self.fail = fail

    local function last_value(variable)
        return tonumber((get(variable) or ""):match("[%d.]*$"))
    end

    --- A peer may have processed a request without responding, so a request that is not idempotent is only retried if it was not sent.
    local function is_safe_to_retry(policy)
        if policy.streamed or last_value("upstream_header_time") then
            return false
        end
        -- If the balancer has given up, nginx's variables end with a try that never took place.
        return is_idempotent(get("request_method")) or not (policy.was_sent or request_was_sent())
    end

    --- Predict whether a connection error would lead to a retry of a request that has no response yet.
    -- @treturn boolean|nil nil if the request's policy leaves that to nginx
    function self.will_retry(key, was_sent, method)
        local policy = policies[key]
        if not (policy and policy.retries and was_sent) then
            return nil
        end
        return policy.retries > 0 and not policy.streamed and is_idempotent(method)
    end

    --- @treturn string what remains of $headgate_peer once the peer's address and FAILURE_COUNTED_SUFFIX are removed
    local function record_failure(policy, status)
        local peer_variable = get("headgate_peer") or ""
        local already_counted = peer_variable:sub(-1) == FAILURE_COUNTED_SUFFIX
        local address = not already_counted and policy.current_address or nil
        return policy.runtime:failed(address, status, get("upstream_header_time"), peer_variable)
    end

    local function wait(seconds)
        while seconds > 0 do
            ngx.update_time()
            ngx.sleep(min(seconds, 1) + 0.002) -- nginx rounds both the time and the pause down
            if deps.closed() then
                return false
            end
            seconds = seconds - 1
        end
        return true
    end

    --- The rewrite_by_lua handler after nginx has generated a 502 or 504. It either sends the error to the client,
    -- or waits for the back-off and returns, so that nginx proxies the request again.
    function self.retry()
        local policy = policies[request_key()]
        -- `status` is what the client gets if there is no retry: 504 after a timeout, and otherwise normally 502. If the balancer has given
        -- up, nginx reports 502 even after a timeout. So ask real_status(), which reads the cause from $headgate_peer.
        local status = last_value("upstream_status")
        if status ~= GATEWAY_TIMEOUT then
            status = give_up_status.real_status(get, BAD_GATEWAY)
        end
        local balancer_has_run = policy and policy.runtime -- balance() sets this field, and the end of this function clears it
        if not balancer_has_run then
            return fail(status, policy)
        end
        -- If the hooks have discarded a response because of policy.codes, this is its status. Otherwise it is 0.
        local discarded_status = policy.codes and native.hooks().dropped(deps.get_request()) or 0
        policy.new_peer = nil -- The try has failed, so the client must not get a session token for its peer.
        if (policy.retries or 0) == 0 then
            return fail(status, policy)
        end
        -- A discarded response is always retried, because the route asks for that.
        if discarded_status == 0 and not is_safe_to_retry(policy) then
            return fail(status, policy)
        end
        local runtime = policy.runtime
        local failed_status = discarded_status > 0 and discarded_status or status
        local peer_variable = record_failure(policy, failed_status)
        -- If the request ends during the back-off, the suffix keeps the log phase from counting this failure again.
        ngx.var.headgate_peer = peer_variable .. FAILURE_COUNTED_SUFFIX
        -- Avoid this peer in the next try. The exception is a request with a session whose peer has responded, even with an error: that
        -- peer is alive, so the session stays there.
        local session_peer_responded = policy.session_peer_name and discarded_status > 0
        if policy.current_address and not session_peer_responded then
            policy.tried = policy.tried or {}
            policy.tried[policy.current_address] = true
        end
        local pause = policy.backoff * (1 + JITTER * deps.random())
        local seconds_left = policy.deadline - now()
        local client_stayed = wait(min(pause, seconds_left))
        if not client_stayed then
            return reasons.exit(ngx, CLIENT_CLOSED, "client-closed")
        end
        if now() >= policy.deadline then
            return fail(GATEWAY_TIMEOUT, policy)
        end
        runtime:count_event("retries")
        policy.retries = policy.retries - 1
        policy.runtime = nil
        ngx.var.headgate_peer = peer_variable
    end

    return self
end

return _M

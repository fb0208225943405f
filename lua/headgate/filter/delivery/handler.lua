--- Passes a route's backend policy (model.Delivery in Go) to the load balancer: timeouts, retries, session persistence and backend TLS. A
-- "try" is one attempt to send the request `r` to an endpoint.
--
-- `conf` holds the route's settings, which are all optional. Each request gets its own `policy` table with these values, because the
-- balancer changes it, for example to count down the retries.
local concat, match = table.concat, string.match

local _M = {}

local SWITCHING_PROTOCOLS, GATEWAY_TIMEOUT = 101, 504
-- Even on a route that streams request bodies, a body with a known length up to this size is buffered, so that it can be retried.
local MAX_BUFFERED_BODY = 64 * 1024
-- A "pool" is an `upstream` block of nginx.conf, which may keep idle connections for reuse. Every route whose backend speaks HTTP/2 over
-- TLS starts out with this pool. So comparing route.pool with it reveals the backend's protocol.
local DEFAULT_HTTP2_TLS_POOL = "headgate_grpcs_unkept"
-- A pool that never reuses a connection. The router may choose it for a Service with a concurrency limit.
local TLS_POOL_WITHOUT_KEEPALIVE = "unkept_https"

local function seconds(ms)
    return ms and ms / 1000
end

function _M.new(pdk)
    local ngx, builtin = ngx, pdk.builtin
    local tries = builtin.tries
    local sessions = builtin.sessions
    local backend_tls = builtin.backend_tls
    local hooks = {}

    local function explain(conf, r)
        local tls = conf.tls and backend_tls:get(conf.tls, r.stamp)
        if tls then
            r:note("TLS to the pod, whose certificate "
                .. (tls.names and "must have one of the names " .. tls.names or "is not verified"))
        end
        if conf.requestMs then
            r:note("the request times out after " .. conf.requestMs .. " ms")
        end
        if conf.tryMs then
            r:note("each try times out after " .. conf.tryMs .. " ms")
        end
        if conf.attempts then
            r:note("up to " .. conf.attempts .. " retries after connection errors and time-outs"
                .. (conf.codes and ", and after status " .. concat(conf.codes, ", ") or ""))
        end
        local session = conf.session
        if session then
            r:note((session.header and "header " or "cookie ") .. session.name
                .. (sessions.read(session) and " continues" or " begins") .. " a session")
        end
    end

    local function buffer_or_stream_body(r)
        local length = r.body_length()
        if length == 0 or not r:streams() then -- there is no body, or nginx buffers it anyway
            return false
        end
        if length < 0 or length > MAX_BUFFERED_BODY then -- a negative length means unknown
            return true
        end
        ngx.req.read_body()
        return false
    end

    function hooks.build(conf)
        -- The balancer expects a string such as " 500 503 ", in which it searches for a status with a space on both sides.
        conf.retry_statuses = conf.codes and " " .. concat(conf.codes, " ") .. " "
    end

    -- The TLS settings are looked up this early on purpose. A later filter may wait, for example for an authentication server, and a
    -- configuration update could replace the settings in the meantime.
    function hooks.first(conf, r)
        r.delivery = {
            began = pdk.now(),
            tls = conf.tls and backend_tls:get(conf.tls, r.stamp),
            try = seconds(conf.tryMs), -- the timeout of one try
            retries = conf.attempts, -- despite its name, `attempts` does not include the first try
            codes = conf.retry_statuses,
            backoff = seconds(conf.backoffMs or 0), -- the pause before a retry
            session = conf.session,
            session_peer_name = conf.session and sessions.read(conf.session), -- identifies the endpoint of the client's sticky session
            request = r,
        }
        if conf.requestMs then
            r.deadline = r.delivery.began + seconds(conf.requestMs) -- it also ends the wait in a Service's queue
        end
    end

    function hooks.send(conf, r)
        if r.explaining then
            return explain(conf, r)
        end
        local policy = r.delivery
        if conf.session and conf.session.header then
            policy.session_token, policy.pod_session_id = sessions.unwrap(conf.session)
        end
        -- The time that the other filters took counts towards the request timeout. `total` is the time that remains for all tries.
        policy.total = conf.requestMs and (seconds(conf.requestMs) - (pdk.now() - policy.began))
        if policy.total and policy.total <= 0 then
            return tries.fail(GATEWAY_TIMEOUT, policy) -- no time is left for even one try
        end
        if r.awaited_upstream then -- The wait in the queue is still to come, and counts too.
            policy.deadline = r.deadline
        end
        policy.streamed = conf.attempts and buffer_or_stream_body(r) -- only a retry needs the body a second time
        if not conf.tls then
            return tries.begin(policy)
        end
        local http2 = r.route.pool == DEFAULT_HTTP2_TLS_POOL
        -- A separate pool keeps routes with other TLS settings from reusing the verified connections.
        local pool = tries.secure(conf.tls, builtin.upstream(), http2, policy)
        if not pool then
            return r:answer(503, "route-closed")
        end
        -- nginx proxies to $hg_pool, which is "POOL" or "POOL/path?query". Replace only the pool.
        local current_pool, path_and_query = match(pdk.get("hg_pool"), "^([%w_]*)(.*)$")
        if current_pool ~= TLS_POOL_WITHOUT_KEEPALIVE then -- that pool can stay, because it reuses no connections
            ngx.var.hg_pool = pool .. path_and_query
        end
    end

    function hooks.header(conf, r)
        local policy = r.delivery
        if not policy then -- the request ended before the hook `first` ran
            return
        end
        -- The balancer sets new_peer to the chosen endpoint if a sticky session must start.
        if policy.new_peer then
            sessions.begin(conf.session, policy.new_peer, r:scheme(), policy.pod_session_id)
        elseif policy.session_peer_name and policy.session_token then
            sessions.wrap(conf.session, policy.session_token)
        end
        -- The timeouts must not end an upgraded connection, such as a WebSocket.
        local has_timeout = policy.total or policy.try
        if has_timeout and ngx.status == SWITCHING_PROTOCOLS then
            tries.lift_deadline()
        end
    end

    hooks.log = tries.finish

    return hooks
end

return _M

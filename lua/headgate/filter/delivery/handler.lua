--- Passes a route's backend policy (model.Delivery in Go) to the load balancer: timeouts, retries, session persistence and backend TLS.
-- `tries` is the part of the balancer that applies the policy to each attempt. docs/internals/pdk.md describes the hooks and the
-- request object `r`.
--
-- The hook `build` runs once per configuration (conf). For each request, `first` creates the policy, `send` hands it to the balancer,
-- `header` runs when the response headers are ready, and `log` cleans up.
local concat, match = table.concat, string.match

local _M = {}

local SWITCHING_PROTOCOLS, GATEWAY_TIMEOUT = 101, 504
-- Even on a route that streams request bodies, a body with a known length up to this size is buffered, so that it can be retried.
local MAX_BUFFERED_BODY = 64 * 1024

local function seconds(ms)
    return ms and ms / 1000
end

function _M.new(pdk)
    local ngx, builtin = ngx, pdk.builtin
    local tries, sessions, backend_tls = builtin.tries, builtin.sessions, builtin.backend_tls
    local hooks = {}

    -- Describe the policy in the output of `headgate explain`, which runs a request without sending it.
    local function explain(conf, r)
        local tls = conf.tls and backend_tls:get(conf.tls, r.stamp)
        if tls then
            r:note("TLS to the backend, whose certificate "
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

    -- Buffer a small request body. Return true if the body is streamed instead, so that it cannot be sent again.
    local function buffer_or_stream_body(r)
        local length = r.body_length()
        if length == 0 or not r:streams() then
            return false
        end
        if length < 0 or length > MAX_BUFFERED_BODY then -- a negative length means unknown
            return true
        end
        ngx.req.read_body()
        return false
    end

    function hooks.build(conf)
        -- The statuses whose responses are discarded and retried, such as " 500 503 ". Each has a space on both sides.
        conf.dropped = conf.codes and " " .. concat(conf.codes, " ") .. " "
    end

    function hooks.first(conf, r)
        -- Create the request's policy. Look up the TLS settings now, because a configuration update may replace them while another
        -- filter waits. r.stamp is the version of the configuration.
        r.delivery = {
            began = pdk.now(),
            tls = conf.tls and backend_tls:get(conf.tls, r.stamp),
            try = seconds(conf.tryMs), -- the timeout of one attempt
            retries = conf.attempts,
            codes = conf.dropped,
            backoff = seconds(conf.backoffMs or 0), -- the pause before a retry
            session = conf.session,
            bound_name = conf.session and sessions.read(conf.session), -- identifies the endpoint of the client's sticky session
            request = r,
        }
    end

    -- Runs just before the request goes to the backend, and hands the policy to the balancer.
    function hooks.send(conf, r)
        if r.explaining then
            return explain(conf, r)
        end
        local policy = r.delivery
        -- `total` is the part of the request timeout that the other filters have left.
        policy.total = conf.requestMs and seconds(conf.requestMs) - (pdk.now() - policy.began)
        if policy.total and policy.total <= 0 then
            return tries.fail(GATEWAY_TIMEOUT, policy)
        end
        policy.streamed = conf.attempts and buffer_or_stream_body(r)
        if not conf.tls then
            return tries.begin(policy)
        end
        -- A route's default connection pool is the pool for gRPC over TLS if, and only if, its backend speaks HTTP/2.
        local http2 = r.route.pool == "headgate_grpcs_unkept"
        -- tries.secure is tries.begin with TLS. It returns the connection pool for these TLS settings, or nil if they are unusable.
        local pool = tries.secure(conf.tls, builtin.upstream(), http2, policy)
        if not pool then
            return r:answer(503, "route-closed") -- fail closed; the second argument is the failure reason for logs and metrics
        end
        -- $hg_pool holds the name of the nginx upstream (connection pool), optionally followed by the request's path and query.
        -- Replace only the name.
        local current_pool, path_and_query = match(pdk.get("hg_pool"), "^([%w_]*)(.*)$")
        if current_pool ~= "limited_https" then -- That pool reuses no connections, so it is safe with any TLS settings.
            ngx.var.hg_pool = pool .. path_and_query
        end
    end

    function hooks.header(conf, r)
        local policy = r.delivery
        if not policy then -- the request ended before the hook `first` ran
            return
        end
        -- The balancer sets new_peer to the chosen endpoint if a sticky session must start. Give the client its cookie or header.
        if policy.new_peer then
            sessions.begin(conf.session, policy.new_peer, r:scheme())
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

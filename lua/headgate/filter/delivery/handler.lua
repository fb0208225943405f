--- Gives the backend policy of a route (model.Delivery) to the balancer: timeouts, retries,
-- sessions and TLS.
local concat, match = table.concat, string.match

local _M = {}

local SWITCHING_PROTOCOLS, GATEWAY_TIMEOUT = 101, 504
-- Where bodies are passed on as they come, one of a known length up to this is kept for retries.
local KEPT_BODY = 64 * 1024

local function seconds(ms)
    return ms and ms / 1000
end

function _M.new(pdk)
    local ngx, builtin = ngx, pdk.builtin
    local tries, sessions, backend_tls = builtin.tries, builtin.sessions, builtin.backend_tls
    local hooks = {}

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

    local function streamed(r)
        local length = r.body_length()
        if length == 0 or not r:streams() then
            return false
        end
        if length < 0 or length > KEPT_BODY then
            return true
        end
        ngx.req.read_body()
        return false
    end

    function hooks.build(conf)
        conf.dropped = conf.codes and " " .. concat(conf.codes, " ") .. " "
    end

    function hooks.first(conf, r)
        -- A push may replace the TLS settings while another filter waits.
        r.delivery = {
            began = pdk.now(), tls = conf.tls and backend_tls:get(conf.tls, r.stamp),
            try = seconds(conf.tryMs), retries = conf.attempts, codes = conf.dropped,
            backoff = seconds(conf.backoffMs or 0), session = conf.session,
            bound = conf.session and sessions.read(conf.session), request = r,
        }
    end

    function hooks.send(conf, r)
        if r.explaining then
            return explain(conf, r)
        end
        local d = r.delivery
        d.total = conf.requestMs and seconds(conf.requestMs) - (pdk.now() - d.began)
        if d.total and d.total <= 0 then
            return tries.fail(GATEWAY_TIMEOUT, d)
        end
        d.streamed = conf.attempts and streamed(r)
        if not conf.tls then
            return tries.begin(d)
        end
        local http2 = r.route.pool == "headgate_grpcs_unkept"
        local pool = tries.secure(conf.tls, builtin.upstream(), http2, d)
        if not pool then
            return r:answer(503, "route-closed")
        end
        -- The target of the request may follow the name of the pool.
        local current, target = match(pdk.get("hg_pool"), "^([%w_]*)(.*)$")
        if current ~= "limited_https" then -- that pool keeps no connections, so anybody may use it
            ngx.var.hg_pool = pool .. target
        end
    end

    function hooks.header(conf, r)
        local d = r.delivery
        if not d then
            return
        end
        if d.new_peer then
            sessions.begin(conf.session, d.new_peer, r:scheme())
        end
        if (d.total or d.try) and ngx.status == SWITCHING_PROTOCOLS then
            tries.lift_deadline()
        end
    end

    hooks.log = tries.finish

    return hooks
end

return _M

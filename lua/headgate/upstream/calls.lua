--- Sends requests of the proxy's own to a backend (call.Target). Cosockets speak neither HTTP/2
-- nor TLS with a chosen authority, so such requests go through a server of nginx on a unix socket.
local head = require "headgate.upstream.call_head"
local pool = require("headgate.upstream.balancer").pool

local _M = {}

local KEEPALIVE = { size = 128, requests = 1000, seconds = 4 }
local SECONDS = 10
_M.MAX_ANSWER = 256 * 1024
local OWN = "x-headgate-call"

--- Add to the head that is being written what the server needs to pass the request on. The head
-- must have no other header X-Headgate-Call.
-- @tparam table to a pushed callee with a profile
function _M.direct(to)
    head.add("X-Headgate-Call", ("%s,%s,%s,%s"):format(to.profile, to.http2 and "h2" or "",
        to.tls or "", to.upstream))
    head.add("TE", "trailers")
end

--- Make a request of upstream/client.lua.
-- @tparam table to the pushed callee: upstream, and perhaps profile, http2 and tls
-- @tparam table headers by name in lower case, with host
function _M.request(to, method, target, headers)
    local host = headers.host or ""
    head.begin(method, target, host)
    for name, values in pairs(headers) do
        if not head.NOT_PASSED[name] and name ~= OWN then
            for _, value in ipairs(type(values) == "table" and values or { values }) do
                head.add(name, value)
            end
        end
    end
    if to.profile then
        _M.direct(to)
    end
    return {
        method = method, host = host, head = head.finish(),
        timeout = SECONDS, keepalive = KEEPALIVE, through = to.profile ~= nil,
        max_answer = _M.MAX_ANSWER,
    }
end

--- Make the phases of the server.
-- @tparam table o ngx, get, state, upstreams, peers, handover, policy_tries; profiles: a set
-- @treturn function server_rewrite_by_lua
-- @treturn function log_by_lua
function _M.server(o)
    local ngx, get, handover = o.ngx, o.get, o.handover

    local function route()
        handover.forget()
        local profile, version, tls, id =
            (get("http_x_headgate_call") or ""):match("^(.-),(.-),(.-),(.+)$")
        local upstream = o.profiles[profile] and o.upstreams:get(id, o.state:stamp())
        local name = upstream and (tls == "" and pool(upstream, "_grpc")
            or o.policy_tries.secure(tls, upstream, version == "h2"))
        if not name then
            return ngx.exit(503)
        end
        ngx.req.clear_header("X-Headgate-Call")
        handover.give(id)
        ngx.var.hg_pool = name
        return ngx.exec("@" .. profile)
    end

    local function log()
        if handover.upstream() then
            o.peers:finished(handover.upstream(), ngx.status, get)
        end
        o.policy_tries.finish()
        handover.forget()
    end

    return route, log
end

return _M

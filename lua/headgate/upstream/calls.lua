--- Builds "calls": requests that the proxy itself sends to a backend, such as an authentication server (call.Target in Go).
--
-- A simple call goes straight to the backend over a cosocket. But cosockets support neither HTTP/2 nor TLS with a custom CA.
-- A call that needs either takes a detour:
--   1. request() adds the header X-Headgate-Call, which says where the call should go.
--   2. The HTTP client sends the call to an internal nginx server on a Unix socket.
--   3. That server, whose handlers come from server(), reads the header, and proxies the call from a suitable nginx location.
-- In this file, `backend` is the table that describes a call's destination, and backend.profile is the name of that location.
local head = require "headgate.upstream.call_head"
local keepalive_pool_name = require("headgate.upstream.keepalive_pools").for_profile

local _M = {}

local KEEPALIVE = { size = 128, requests = 1000, seconds = 4 }
local TIMEOUT_SECONDS = 10
_M.MAX_RESPONSE_BYTES = 256 * 1024
local CALL_HEADER = "x-headgate-call"

--- Add the headers that tell the internal server where to forward the call. The request head that is being written
-- must not contain another X-Headgate-Call header.
-- @tparam table backend the call's destination, which must have a profile
function _M.add_routing_headers(backend)
    head.add("X-Headgate-Call", ("%s,%s,%s,%s"):format(backend.profile, backend.http2 and "h2" or "",
        backend.tls or "", backend.upstream))
    head.add("TE", "trailers") -- gRPC servers require this header
end

--- @tparam table backend the call's destination as the daemon pushed it
--   upstream  the ID of the upstream
--   profile   the nginx location on the internal server, or nil if a cosocket can make the call
--   http2     true to use HTTP/2
--   tls       the name of the pushed TLS settings, or nil
-- @tparam table headers values by lower-case name, including host
function _M.request(backend, method, target, headers)
    local host = headers.host or ""
    head.begin(method, target, host)
    for name, values in pairs(headers) do
        -- Leave out X-Headgate-Call, or a client could choose where the call goes.
        if not head.NOT_PASSED[name] and name ~= CALL_HEADER then
            local value_list = type(values) == "table" and values or { values }
            for _, value in ipairs(value_list) do
                head.add(name, value)
            end
        end
    end
    if backend.profile then
        _M.add_routing_headers(backend)
    end
    return {
        method = method, host = host, head = head.finish(),
        timeout = TIMEOUT_SECONDS, keepalive = KEEPALIVE,
        through = backend.profile ~= nil,
        max_response_bytes = _M.MAX_RESPONSE_BYTES,
    }
end

--- @treturn function the handler for server_rewrite_by_lua
-- @treturn function the handler for log_by_lua
function _M.server(deps)
    local ngx, get, handover = deps.ngx, deps.get, deps.handover

    local function route()
        -- handover stores its values under the request's memory address, and nginx reuses such addresses. So clear any values that an
        -- earlier request has left.
        handover.forget()
        -- The header has the form "PROFILE,PROTOCOL,TLS_NAME,UPSTREAM_ID". The protocol is "h2" or empty, and TLS_NAME may be empty.
        local header = get("http_x_headgate_call") or ""
        local profile, protocol, tls_name, upstream_id = header:match("^(.-),(.-),(.-),(.+)$")
        if not deps.profiles[profile] then
            return ngx.exit(503)
        end
        local config_version = deps.state:stamp()
        local upstream = deps.upstreams:get(upstream_id, config_version)
        if not upstream then
            return ngx.exit(503)
        end
        local pool_name
        if tls_name == "" then
            -- Without TLS settings, HTTP/2 is the only reason for the detour. nginx speaks HTTP/2 to backends through its gRPC module,
            -- so the call uses the upstream's keepalive pool for gRPC.
            pool_name = keepalive_pool_name(upstream, "_grpc")
        else
            pool_name = deps.policy_tries.secure(tls_name, upstream, protocol == "h2")
        end
        if not pool_name then
            return ngx.exit(503)
        end
        if protocol == "h2" then
            upstream.runtime.serves_grpc = true
        end
        ngx.req.clear_header("X-Headgate-Call")
        handover.set_upstream(upstream_id)
        ngx.var.hg_pool = pool_name
        deps.isolate_login()
        return ngx.exec("@" .. profile)
    end

    local function log()
        if handover.upstream() then
            deps.peers:finished(handover.upstream(), ngx.status, get)
        end
        deps.policy_tries.finish()
        handover.forget()
    end

    return route, log
end

return _M

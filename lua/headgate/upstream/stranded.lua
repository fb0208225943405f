--- Moves requests away from a silent node, where they would wait for their timeout. A request is "stranded" if its peer has left the
-- upstream, and acknowledges nothing. Its connection is reset only if another peer will then get the request: the node may merely be
-- paused, so waiting is better than an error.
local route_policy = require "headgate.upstream.route_policy"
local client = require "headgate.upstream.client"
local is_idempotent = require("headgate.http.methods").is_idempotent
local proxied = require "headgate.ffi.proxied_requests"
local reset = require("headgate.ffi.download").reset
local stalled = require "headgate.ffi.stalled"
local used_keepalive = require("headgate.ffi.peer").used_keepalive

local _M = {}

function _M.new(deps)
    local self = {}

    local function is_replaced(upstream_id, address)
        local upstream = deps.upstreams:get(upstream_id, deps.state:stamp())
        return upstream and upstream.count > 0 and upstream.runtime:is_gone(address)
    end

    local function has_try_left(request)
        local policy = route_policy.parse_with_body_limit(proxied.variable(request, "headgate_policy") or "")
        if policy.total and proxied.age_ms(request) >= policy.total * 1000 then
            return false
        end
        local is_granted = request.upstream.peer.tries > 1
        if used_keepalive(request) then
            return is_granted or deps.spare.given
        end
        return is_granted and policy.tries > 1
    end

    --- Move a request that has no response yet, if it is stranded.
    -- @treturn boolean true if it could be moved as soon as its peer leaves the upstream
    function self.move_request(request_key, upstream_id)
        local request = proxied.request_at(request_key)
        local connection = request.upstream.peer.connection
        local phase = stalled.phase(connection)
        if not phase then
            return false
        end
        local method = proxied.variable(request, "request_method")
        local is_retried = deps.policy_tries.will_retry(request_key, phase == "sending", method)
        if is_retried == nil then
            is_retried = stalled.location_retries(request, phase, is_idempotent(method)) and has_try_left(request)
        end
        if is_retried and is_replaced(upstream_id, proxied.peer_address(request)) then
            reset(connection)
            return false
        end
        return is_retried
    end

    function self.move_calls()
        for _, connection in ipairs(proxied.list_cosocket_connections(client.repeatable_sockets(is_replaced))) do
            if stalled.phase(connection) then
                reset(connection)
            end
        end
    end

    return self
end

return _M

--- Determines why a request has failed, as a reason code such as "endpoint-timeout". Lua code that sends an error records the reason
-- itself (reason.lua). This module infers the reason in all other cases: errors that nginx generates, errors from the application,
-- and responses that were cut off. A "try" is one attempt to proxy the request to an endpoint.
local reasons = require "headgate.telemetry.reason"

local _M = {}

local SWITCHING_PROTOCOLS = 101
local CLIENT_CLOSED = 499
-- The value in $upstream_connect_time for a try that got no connection.
local NO_CONNECTION = "-"
-- nginx treats a response that is not valid HTTP as HTTP/0.9, and gives it this status.
local NOT_HTTP = 9
-- A pod refuses a connection within one round trip. A connect error that takes longer than this is blamed on the network.
local SLOWEST_REFUSAL_SECONDS = 0.9
-- If a client disconnects after waiting longer than this, the backend was probably too slow.
local LONG_WAIT_SECONDS = 1
-- ModSecurity accepts the size of any body below this. The headers, which $request_length includes, are never as large.
local FIREWALL_BODY_BYTES = 128 * 1024

-- The reason for each status that nginx generates when no endpoint is at fault. 0 means that no response was sent. 494 to 499 are
-- nginx's internal codes.
local REASON_BY_STATUS = {
    [0] = "client-closed",
    [403] = "firewall-denied", -- the web application firewall
    [404] = "no-route",
    [408] = "client-timeout",
    [413] = "body-too-large",
    [414] = "request-header-too-large",
    [421] = "misdirected",
    [431] = "request-header-too-large",
    [494] = "request-header-too-large",
    [495] = "client-certificate",
    [496] = "client-certificate",
    [CLIENT_CLOSED] = "client-closed",
    [501] = "bad-request",
    [505] = "bad-request",
}
local FROM_CACHE = { HIT = true, STALE = true, UPDATING = true, REVALIDATED = true } -- $upstream_cache_status of a cached response

--- Split one of nginx's lists that have a value for each try. nginx writes the colon where the request was redirected internally.
local function split_by_try(list)
    local values = {}
    for value in (list or ""):gmatch("[^%s,]+") do
        if value ~= ":" then
            values[#values + 1] = value
        end
    end
    return values
end

--- @treturn table|nil nil if the request was not proxied
local function last_try(get)
    local addresses = split_by_try(get("upstream_addr"))
    if #addresses == 0 then
        return nil
    end
    local statuses = split_by_try(get("upstream_status"))
    local connect_times = split_by_try(get("upstream_connect_time"))
    local last_index = #statuses
    -- When a try fails, nginx adds the next try to its lists before it asks the Lua balancer for an endpoint. If the balancer denies
    -- that retry, the last entry describes a try that never happened, and must be skipped. The balancer records a denial by appending
    -- "-" to $headgate_peer.
    local retry_denied = (get("headgate_peer") or ""):sub(-1) == "-"
    if retry_denied and last_index > 1 and connect_times[last_index] == NO_CONNECTION then
        last_index = last_index - 1
    end
    local function number_for_try(variable)
        return tonumber(split_by_try(get(variable))[last_index] or "")
    end
    local bytes_received = number_for_try("upstream_bytes_received") or 0
    local status = tonumber(statuses[last_index] or "") or 0

    local failed_endpoints = {}
    local last_has_connected = connect_times[last_index] ~= NO_CONNECTION
    for i = 1, last_index do
        local has_connected = connect_times[i] ~= NO_CONNECTION
        if statuses[i] == statuses[last_index] and has_connected == last_has_connected then
            failed_endpoints[#failed_endpoints + 1] = addresses[i]
        end
    end

    -- nginx normally records a header time for a valid response.
    local responded = number_for_try("upstream_header_time") ~= nil
    if not responded and bytes_received > 0 then
        -- Bytes without a header time have two possible causes. Either the response was broken, and nginx has set the status 502 or 504.
        -- Or the response was valid but made nginx ask for a retry, as a 503 may. After a denied retry, assume the second cause.
        local status_is_from_endpoint = status > 0 and status ~= 502 and status ~= 504
        responded = retry_denied or status_is_from_endpoint
    end
    return {
        failed_endpoints = table.concat(failed_endpoints, " "),
        -- `address` is nil unless it has the form "IP:port". If no endpoint was chosen, nginx lists a Unix socket or the upstream's name.
        address = (addresses[last_index] or ""):match("^[%x.:%[%]]+:%d+$"),
        status = status,
        seconds = number_for_try("upstream_response_time") or 0,
        connected = tonumber(connect_times[last_index] or "") ~= nil,
        bytes_sent = number_for_try("upstream_bytes_sent") or 0,
        bytes_received = bytes_received,
        responded = responded,
    }
end

local function application_reason(status)
    if status == 400 then
        return "application-400"
    end
    return status >= 500 and "application-5xx" or "application-4xx"
end

--- @tparam table deps
--   ngx                nginx's table
--   get                reads an nginx variable (ffi/variable.lua)
--   outcome            reads the state of the connections from nginx's C structs (ffi/outcome.lua)
--   lacks_source_port  function(address) says whether no source port is left for an endpoint
--   is_body_unsent     function(bytes_sent) says whether a try has left a part of the request's body unsent
--   has_lost_login     function() says whether the last step of an NTLM login has missed the connection of its first step
--   was_abandoned      function() says whether the proxy has cut the response off because the client had left
--   body_limit         function() returns the route's limit for a body of unknown length, in bytes, or nil
--   is_inspected       function() says whether ModSecurity sees the request
--   report             function(status, reason) adds the request to the report of failures; false or nil to report nothing
function _M.new(deps)
    local ngx = deps.ngx
    local get = deps.get
    local outcome = deps.outcome
    local is_incomplete = outcome.is_incomplete
    local self = {}

    local function why_not_connected(try)
        if deps.lacks_source_port(try.address) then
            return "no-source-port"
        elseif outcome.began_tls() then -- TCP has connected, but nginx counts a try as connected only after the TLS handshake
            return "endpoint-tls-failed"
        end
        local too_slow_for_refusal = try.status == 504 or try.seconds > SLOWEST_REFUSAL_SECONDS
        -- A refusal takes one round trip. never_connected() is true if connect() has failed even sooner, for example for lack of a route.
        if too_slow_for_refusal or outcome.never_connected() then
            return "endpoint-unreachable"
        end
        return "connection-refused"
    end

    local function why_no_response(try)
        if not try.connected then
            return why_not_connected(try)
        elseif try.status == 504 then
            return "endpoint-timeout"
        elseif try.bytes_received == 0 then
            return deps.is_body_unsent(try.bytes_sent) and "upload-refused" or "endpoint-closed"
        elseif outcome.response_buffer_is_full() then
            return "response-header-too-large"
        end
        return "invalid-response"
    end

    --- Once the response has begun, nginx cannot send 413 for a streamed body. It cuts the response off, and records no cause.
    local function streamed_body_is_too_large()
        if get("content_length") then -- The length was announced or the body is complete, so it has passed the check.
            return false
        end
        local limit = deps.body_limit()
        return limit ~= nil and (tonumber(get("request_length")) or 0) > limit
    end

    local function why_incomplete(status)
        if outcome.endpoint_timed_out() then
            return status == SWITCHING_PROTOCOLS and "tunnel-idle" or "response-timeout"
        elseif outcome.client_timed_out() then
            return "client-timeout"
        elseif streamed_body_is_too_large() then
            return "body-too-large"
        elseif deps.was_abandoned() or (get("request_completion") ~= "OK" and outcome.client_has_left()) then
            return "client-closed"
        end
        return "response-aborted"
    end

    --- `status` is the status that the client got, and try.status is the status that the endpoint sent.
    local function why_failed_after_response(status, try)
        if try.status == 401 and deps.has_lost_login() then
            return "ntlm-handshake-failed"
        elseif try.status >= 400 then
            return application_reason(try.status)
        elseif status == NOT_HTTP then
            return "invalid-response"
        elseif status < 400 then
            return why_incomplete(status)
        elseif status == 412 or status == 416 then -- nginx evaluates conditional and range requests itself
            return "application-4xx"
        elseif status == 502 then -- for example, the endpoint sent 101 although no upgrade was requested
            return "invalid-response"
        end
        -- The endpoint has sent a successful status, but the client's status is an error. So either the client has left, or the gateway has
        -- replaced the response with an error of its own.
        return status == CLIENT_CLOSED and "client-closed" or "fixed-response"
    end

    --- ModSecurity refuses a body only after it has arrived in full, whereas nginx refuses it before it ends.
    local function firewall_refused_body(status)
        local length = (status == 400 or status == 413) and deps.is_inspected() and tonumber(get("content_length"))
        local least = status == 413 and FIREWALL_BODY_BYTES or 1
        return length and length >= least and (tonumber(get("request_length")) or 0) > length
    end

    local function nginx_reason(status)
        if firewall_refused_body(status) then
            return "firewall-denied"
        elseif status == 400 and outcome.request_buffer_is_full() then
            return "request-header-too-large"
        end
        local fallback = status >= 500 and "internal-error" or "bad-request"
        return REASON_BY_STATUS[status] or fallback
    end

    --- @treturn string|nil nil if the request has not failed after all
    local function infer_reason(status, try)
        if FROM_CACHE[get("upstream_cache_status") or ""] then
            return status >= 400 and application_reason(status) or nil -- a cached error has come from the application
        end
        if not try then
            return nginx_reason(status)
        end
        local is_proxy_error = status > 500 -- such as 502 or 504; a plain 500 is an internal error of nginx
        if not try.address then
            if is_proxy_error then
                return "no-endpoints"
            end
            return nginx_reason(status)
        end
        if try.responded then
            return why_failed_after_response(status, try)
        elseif status == CLIENT_CLOSED and try.seconds > LONG_WAIT_SECONDS then -- the client has left after a long wait for the endpoint
            return try.connected and "client-gave-up" or "endpoint-unreachable"
        elseif is_proxy_error then
            return why_no_response(try)
        end
        return nginx_reason(status)
    end

    --- If no reason is recorded yet, infer it, and record it in $headgate_reason. $headgate_failed_at then lists the endpoints involved.
    function self.determine_reason(status)
        local recorded = get("headgate_reason") or ""
        if recorded ~= "" then
            return recorded
        end
        local try = last_try(get)
        local reason = infer_reason(status, try)
        if reason then
            reasons.set(ngx, reason)
            local has_endpoint = try and try.address
            ngx.var.headgate_failed_at = has_endpoint and try.failed_endpoints or ""
        end
        return reason
    end

    --- Return the reason as far as it is known when the response headers are sent, or "". Nothing is recorded, because the end of the
    -- request may reveal more.
    function self.reason_so_far(status)
        local recorded = get("headgate_reason") or ""
        if recorded ~= "" or status < 400 then
            return recorded
        end
        return infer_reason(status, last_try(get)) or ""
    end

    --- Call this at the end of every request that may have failed.
    -- @tparam boolean|nil has_reason true if a reason is known to have been recorded
    -- @treturn string|nil the reason; nil if the request has succeeded
    function self.finish(status, has_reason)
        local status_ok = status < 400 and status > NOT_HTTP -- excludes NOT_HTTP (9), and also 0, which means that no response was sent
        if status_ok and not has_reason and not is_incomplete() then
            return nil
        end
        local reason = self.determine_reason(status)
        if reason and deps.report then
            deps.report(status, reason)
        end
        return reason
    end

    return self
end

return _M

--- Rejects backend responses whose end a client could not detect. nginx 1.22 produces such responses in two cases:
--   * The backend sends a status below 200. nginx forwards it as the final response, followed by whatever the backend sends next.
--   * The backend sends something that is not HTTP. nginx forwards it as the body of an HTTP/0.9 response.
-- A client that reuses its connection, such as a CDN, would mistake those bytes for the response to another request.

-- The status 9, with which nginx reports a response that is not HTTP.
local NO_HTTP = require("headgate.upstream.peers").NO_HTTP
local reasons = require "headgate.telemetry.reason"

local _M = {}

local SWITCHING_PROTOCOLS = 101
local MIN_FINAL_STATUS = 200
local BAD_GATEWAY = 502

--- Create the check, which runs in nginx's header filter phase.
-- @tparam table deps
--   ngx       the ngx API
--   status    function() returns the status of the response
--   get       reads an nginx variable
--   handover  knows the request's upstream; see route/handover.lua
-- @treturn function
function _M.new(deps)
    local ngx, get = deps.ngx, deps.get
    return function()
        local status = deps.status()
        if status >= MIN_FINAL_STATUS then
            return
        end
        -- 101 is valid if the request has asked for an upgrade. $headgate_upgrade is the Upgrade header that the backend received.
        if status == SWITCHING_PROTOCOLS and (get("headgate_upgrade") or "") ~= "" then
            return
        end
        ngx.log(ngx.ERR, "endpoint ", get("upstream_addr"), " of ", deps.handover.upstream(),
            " answers with status ", status, ", which is invalid: refused")
        -- reasons.exit() ends the request, and records the given reason for the logs.
        if status == NO_HTTP then
            -- After an HTTP/0.9 response, nginx sends no headers, not even for an error page. So close the connection, with ngx.ERROR.
            return reasons.exit(ngx, ngx.ERROR, "invalid-response")
        end
        return reasons.exit(ngx, BAD_GATEWAY, "invalid-response")
    end
end

return _M

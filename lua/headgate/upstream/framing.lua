--- Rejects backend responses whose end a client could not detect. nginx 1.22 produces such responses in two cases:
--   * The backend sends a status below 200. nginx forwards it as the final response, followed by whatever the backend sends next.
--   * The backend sends something that is not HTTP. nginx forwards it as the body of an HTTP/0.9 response.
-- A client that reuses its connection, such as a CDN, would mistake those bytes for the response to another request.

local NO_HTTP = require("headgate.upstream.peers").NO_HTTP
local reasons = require "headgate.telemetry.reason"

local _M = {}

local SWITCHING_PROTOCOLS = 101
local MIN_FINAL_STATUS = 200
local BAD_GATEWAY = 502

function _M.new(deps)
    local ngx, get = deps.ngx, deps.get
    return function()
        local status = deps.status()
        if status >= MIN_FINAL_STATUS then
            return
        end
        if status == SWITCHING_PROTOCOLS and (get("headgate_upgrade") or "") ~= "" then
            return
        end
        ngx.log(ngx.ERR, "endpoint ", get("upstream_addr"), " of ", deps.handover.upstream(),
            " answers with status ", status, ", which is invalid: refused")
        if status == NO_HTTP then
            -- After an HTTP/0.9 response, nginx sends no headers, not even for an error page. So close the connection, with ngx.ERROR.
            return reasons.exit(ngx, ngx.ERROR, "invalid-response")
        end
        -- nginx drops the connection after it has replaced a response, so the client must not send another request on it.
        deps.end_keepalive()
        return reasons.fail_in_header_filter(ngx, BAD_GATEWAY, "invalid-response")
    end
end

return _M

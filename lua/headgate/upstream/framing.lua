--- Refuses responses that would reach clients without framing. nginx 1.22 passes on statuses below
-- 200 as final, with whatever follows, and treats anything that is not HTTP as an HTTP/0.9 body. A
-- client that shares its connection, such as a CDN, would take those bytes for another response.
local NO_HTTP = require("headgate.upstream.peers").NO_HTTP
local reasons = require "headgate.telemetry.reason"

local _M = {}

local SWITCHING_PROTOCOLS = 101
local LEAST_FINAL = 200
local BAD_GATEWAY = 502

--- Make the function of the phase.
-- @tparam table o ngx; status: function() gives that of the answer; get: reads variables of nginx;
--   handover: see handover.lua
-- @treturn function
function _M.new(o)
    local ngx, get = o.ngx, o.get
    return function()
        local status = o.status()
        if status >= LEAST_FINAL then
            return
        end
        if status == SWITCHING_PROTOCOLS and (get("headgate_upgrade") or "") ~= "" then
            return
        end
        ngx.log(ngx.ERR, "endpoint ", get("upstream_addr"), " of ", o.handover.upstream(),
            " answers with status ", status, ", which is invalid: refused")
        if status == NO_HTTP then
            -- nginx sends no head any more, not even that of an error: the connection is closed.
            return reasons.exit(ngx, ngx.ERROR, "invalid-response")
        end
        return reasons.exit(ngx, BAD_GATEWAY, "invalid-response")
    end
end

return _M

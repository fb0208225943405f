--- Lets the VIP process tell the health path for DNS providers that clients should use another host.
local KEY = require("headgate.route.withdrawal").KEY
local whole_number = require "headgate.control.whole_number"

local _M = {}

--- Create the handler of PUT /v1/withdrawn?seconds=N. 0 ends the withdrawal.
function _M.handler(deps, http)
    return function()
        local seconds = whole_number(deps.ngx.req.get_uri_args().seconds)
        if not seconds then
            return http.send_error(400, "record", { message = "write ?seconds=N" })
        end
        local stored, err = deps.meta:safe_set(KEY, seconds > 0 or nil, seconds)
        if not stored then
            return http.send_error(507, "memory", { message = err })
        end
        return http.send_json(200, "{}")
    end
end

return _M

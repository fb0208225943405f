--- Lets the VIP process set the answer of the health path for DNS providers.
local KEY = require("headgate.route.health_path").KEY
local whole_number = require "headgate.control.whole_number"

local _M = {}

--- Create the handler of PUT /v1/health-path?answer=TEXT&seconds=N.
function _M.handler(deps, http)
    return function()
        local args = deps.ngx.req.get_uri_args()
        local seconds = whole_number(args.seconds)
        if type(args.answer) ~= "string" or not seconds then
            return http.send_error(400, "record", { message = "write ?answer=TEXT&seconds=N" })
        end
        local stored, err = deps.meta:safe_set(KEY, args.answer, seconds)
        if not stored then
            return http.send_error(507, "memory", { message = err })
        end
        return http.send_json(200, "{}")
    end
end

return _M

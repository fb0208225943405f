--- Answers /.headgate/health, on every hostname, for DNS providers that check the health of each edge host. The status is 503 while
-- the VIP process says that clients should use another host, and 200 otherwise.
local reasons = require "headgate.telemetry.reason"
local respond = require("headgate.http.respond").send
local whole_number = require "headgate.control.whole_number"

local PATH = "/.headgate/health"
local KEY = "withdrawn" -- in the dict `meta`. It expires, so that the check passes again if the VIP process has died.

local _M = { PATH_BYTES = #PATH }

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

--- @treturn function function(path, config_version), which responds and returns true if the request is for the health path
function _M.new(deps)
    local ngx = deps.ngx
    return function(path, config_version)
        if #path ~= #PATH or tostring(path) ~= PATH then
            return false
        end
        local settings = deps.settings:get("global", config_version)
        if not (settings and settings.healthPath) then
            return false
        end
        if deps.note then
            deps.note("the gateway itself answers " .. PATH .. ", because publish.hosts is set")
        end
        ngx.var.headgate_log = "0"
        ngx.header["Cache-Control"] = "no-store"
        local status = deps.meta:get(KEY) and 503 or 200
        reasons.set_if_error(ngx, status, "fixed-response") -- A 503 without a reason counts as a fault of the proxy.
        respond(ngx, status, "", "text/plain")
        return true
    end
end

return _M

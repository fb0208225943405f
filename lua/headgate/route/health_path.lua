--- Answers /.headgate/health, on every hostname, for DNS providers that check the health of each edge host. The status is 503 while
-- the VIP process says that clients should use another host, and 200 otherwise. The body is a fitness.Answer of the Go code.
local reasons = require "headgate.telemetry.reason"
local respond = require("headgate.http.respond").send

local PATH = "/.headgate/health"
local KEY = "health_answer" -- in the dict `meta`. It expires, so that the check passes again if the VIP process has died.

local _M = { PATH_BYTES = #PATH, KEY = KEY }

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
        local answer = deps.meta:get(KEY) or ""
        local status = answer == "withdrawn" and 503 or 200
        reasons.set_if_error(ngx, status, "fixed-response") -- A 503 without a reason counts as a fault of the proxy.
        respond(ngx, status, answer, "text/plain")
        return true
    end
end

return _M

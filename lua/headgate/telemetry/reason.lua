--- Records why the current request fails, such as "rate-limited". The reason is kept in the
-- variable $headgate_reason, which survives internal redirects and which the access log reads.
-- To add a reason, edit gateway/failure/reasons.go and run `make generate`.
local KNOWN = require("headgate.telemetry.reason_list").requests
local respond = require "headgate.http.respond"

local _M = {}

local FIRST_ERROR_STATUS = 400

--- A missing or unknown reason is a bug, and raises an error.
function _M.set(ngx, reason)
    if not KNOWN[reason] then
        error("an error response needs a known reason, but got " .. tostring(reason), 2)
    end
    ngx.var.headgate_reason = reason
end

function _M.set_if_error(ngx, status, reason)
    if status >= FIRST_ERROR_STATUS then
        _M.set(ngx, reason)
    end
end

function _M.exit(ngx, status, reason)
    _M.set(ngx, reason)
    return ngx.exit(status)
end

--- Turn the current response into an error, in the header filter phase. A response of Lua is changed in place. Any other is replaced by
-- nginx's error page, for which nginx runs that phase again.
function _M.fail_in_header_filter(ngx, status, reason)
    _M.set(ngx, reason)
    if not respond.fail_in_place(ngx, status) then
        return ngx.exit(status)
    end
end

return _M

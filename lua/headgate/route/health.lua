--- Answers /healthz for names that no host has, as ingress-nginx does. Load balancers in front ask
-- for it by address.
local respond = require "headgate.http.respond"

local _M = {}

local NONE = {}
local PATH = "/healthz"

--- Does the host of any name keep the path? A prefix "/" does not, as in ingress-nginx.
local function has_rule(router, host, path)
    local paths = host.paths
    if paths.regex then
        local route, _, err = router:match(host, path)
        return route or err
    end
    return (paths.exact or NONE)[path] or (paths.prefix or NONE)[PATH]
end

--- @tparam table o ngx, router, path (ffi/variable.lua), and for explain, note
-- @treturn function function(host) answers the request and returns true if it is a health check;
--   host is that of any name, or nil
function _M.new(o)
    local ngx = o.ngx
    return function(host)
        local path = o.path()
        if #path > #PATH + 1 then
            return false
        end
        path = tostring(path)
        if path ~= PATH and path ~= PATH .. "/" or host and has_rule(o.router, host, path) then
            return false
        end
        if o.note then
            o.note("the gateway itself answers " .. PATH .. " for names that no Ingress has")
        end
        ngx.var.headgate_log = "0"
        respond(ngx, 200, "", "text/plain")
        return true
    end
end

return _M

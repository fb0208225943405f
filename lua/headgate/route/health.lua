--- Responds to /healthz on hostnames that no Ingress defines, as ingress-nginx does. Load balancers in front of the gateway
-- send their health checks to its IP address, so their Host header matches no Ingress.
local respond = require("headgate.http.respond").send

local _M = {}

local NONE = {}
local PATH = "/healthz"

--- As in ingress-nginx, a rule for the prefix "/" does not count.
local function has_rule(router, host, path)
    local paths = host.paths
    if paths.regex then
        -- Only the router can evaluate regex paths. A failed regex counts as a rule, so that normal routing handles the error.
        local route, _, err = router:match(host, path)
        return route or err
    end
    return (paths.exact or NONE)[path] or (paths.prefix or NONE)[PATH]
end

--- @treturn function function(host), which responds and returns true if the request is a health check. `host` is the catch-all host,
--   which holds the Ingress rules without a hostname. It is nil if there are no such rules.
function _M.new(deps)
    local ngx = deps.ngx
    return function(host)
        -- The path is an FFI object that points into nginx's memory. Rule out paths that are longer than "/healthz/" before copying it into
        -- a Lua string.
        local path = deps.path()
        if #path > #PATH + 1 then
            return false
        end
        path = tostring(path)
        if path ~= PATH and path ~= PATH .. "/" then
            return false
        end
        if host and has_rule(deps.router, host, path) then
            return false
        end
        if deps.note then
            deps.note("the gateway itself answers " .. PATH .. " for names that no Ingress has")
        end
        ngx.var.headgate_log = "0"
        respond(ngx, 200, "", "text/plain")
        return true
    end
end

return _M

--- Admits the users of a Secret by their passwords (basic.Conf).
local passwords = require "headgate.filter.basicauth.passwords"

local _M = { title = "a password" }

function _M.new(pdk)
    local ngx, check = ngx, passwords.checker(pdk)
    local hooks = { build = passwords.build, early = function() return true end }

    function hooks.identify(conf, r)
        if (r.get("http_authorization") or ""):sub(1, #"basic "):lower() ~= "basic " then
            return nil
        end
        local status, _, user = check(conf, r)
        if status == 200 then
            return { sub = user, iss = conf.issuer }
        end
        return nil, status
    end

    function hooks.refuse(conf, _, status)
        status = status or 401
        return status, status == 401 and "Basic realm=" .. conf.quoted_realm or nil
    end

    function hooks.clean(_, _, admitted)
        if admitted then
            ngx.req.clear_header("Authorization")
        end
    end

    return hooks
end

return _M

--- Basic and digest authentication (the part "password" of basicauth.Filter). On a route that also
-- has an authentication server, the filter forwardauth runs next and combines both results.
local passwords = require "headgate.filter.basicauth.passwords"

local _M = { part = "password", followed_by = "forwardauth.handler" }

local function build(conf)
    conf.judges_clients = conf.any
    passwords.build(conf.password)
end

function _M.new(pdk)
    local ngx, check = ngx, passwords.checker(pdk)

    local function access(conf, r)
        if r:allowed_by_address(conf) then
            ngx.req.clear_header("Authorization")
            return false
        elseif r.explaining then
            return r:note("the client must pass " .. (conf.password.digest and "digest" or "basic")
                .. " authentication (auth-secret) or gets 401; explain does not check passwords")
        end
        local status, challenge = check(conf.password, r)
        if conf.external then
            r.password_status, r.password_challenge = status, challenge
        elseif status ~= 200 then
            return r:challenge(status, { challenge })
        else
            ngx.req.clear_header("Authorization")
        end
    end

    return { build = build, access = access, early = function() return true end }
end

return _M

--- The filter for Basic and Digest authentication by Ingress annotations. It handles the `password` part of the route's auth settings
-- (basicauth.Filter in Go). If the route also has an external authentication server (conf.external), the forwardauth filter runs next
-- and combines both results.
local passwords = require "headgate.filter.basicauth.passwords"
local user = require "headgate.pdk.user"

local _M = { part = "password", followed_by = "forwardauth.handler" }

local function build(conf)
    -- conf.any is "satisfy: any": an allowed client IP or a password is enough. checks_allow_list tells the router that this filter
    -- checks the route's IP allow-list itself.
    conf.checks_allow_list = conf.any
    passwords.build(conf.password)
end

function _M.new(pdk)
    local ngx, verdicts = ngx, pdk.verdicts
    local check = passwords.checker(pdk)

    -- The Authorization header is removed, so the backend never sees the password.
    local function access(conf, r)
        if r:allowed_by_address(conf) then
            ngx.req.clear_header("Authorization")
            return false
        elseif r.explaining then
            return r:note_untested("password", "the client must pass " .. (conf.password.digest and "digest" or "basic")
                .. " authentication (auth-secret) or gets 401; explain does not check passwords")
        end
        local status, challenge, user_name = check(conf.password, r)
        r.password_user = user_name -- for the fair queue
        local logged_name = user_name and verdicts.has_access_log and user.name({ sub = user_name })
        if logged_name then
            verdicts.admitted(r, logged_name)
        end
        if conf.external then
            -- Leave the decision to the forwardauth filter, which reads these fields.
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

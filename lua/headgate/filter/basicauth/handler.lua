--- The filter for Basic and Digest authentication by Ingress annotations. It handles the `password` part of the route's auth settings
-- (basicauth.Filter in Go). If the route also has an external authentication server (conf.external), the forwardauth filter runs next
-- and combines both results.
local passwords = require "headgate.filter.basicauth.passwords"

-- `part` runs this module only if conf.password is set. `followed_by` names the module that runs next.
local _M = { part = "password", followed_by = "forwardauth.handler" }

-- Prepare a route's settings before their first use.
local function build(conf)
    -- conf.any is "satisfy: any": an allowed client IP or a password is enough. checks_allow_list tells the router that this filter
    -- checks the route's IP allow-list itself.
    conf.checks_allow_list = conf.any
    passwords.build(conf.password)
end

function _M.new(pdk)
    local ngx = ngx
    local check = passwords.checker(pdk)

    -- Check the request `r`, and return true if a response was sent. The Authorization header is removed, so the backend never sees
    -- the password.
    local function access(conf, r)
        if r:allowed_by_address(conf) then -- with "satisfy: any", an allowed IP needs no password
            ngx.req.clear_header("Authorization")
            return false
        elseif r.explaining then -- a dry run by `headgate explain`; r:note() adds a line to its output, and sends no response
            return r:note("the client must pass " .. (conf.password.digest and "digest" or "basic")
                .. " authentication (auth-secret) or gets 401; explain does not check passwords")
        end
        local status, challenge = check(conf.password, r) -- the status is 200 for a valid password
        if conf.external then
            -- Leave the decision to the forwardauth filter, which reads these fields.
            r.password_status, r.password_challenge = status, challenge
        elseif status ~= 200 then
            return r:challenge(status, { challenge }) -- the error page with WWW-Authenticate
        else
            ngx.req.clear_header("Authorization")
        end
    end

    -- `early` lets the router run this filter on its fast path. It promises that the filter adds no header and ignores the response.
    return { build = build, access = access, early = function() return true end }
end

return _M

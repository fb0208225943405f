--- Basic and digest authentication (the part "password" of basicauth.Filter). On a route that also
-- has an authentication server, the filter forwardauth runs next and combines both results.
local basic = require "headgate.filter.basicauth.basic"
local digest = require "headgate.filter.basicauth.digest"
local hasher = require "headgate.filter.basicauth.hasher"

local _M = { part = "password", followed_by = "forwardauth.handler" }

local function build_users(decoded)
    local users = {}
    for name, hash in decoded.users:gmatch("([^\t\n]+)\t([^\n]+)") do
        users[name] = hash
    end
    return users
end

local function build(conf)
    conf.judges_clients = conf.any
    conf.password.quoted_realm = '"' .. conf.password.realm:gsub('["\\]', "\\%0") .. '"'
end

function _M.new(pdk)
    local ngx, lists = ngx, pdk.setting(build_users)
    local o = {
        ngx = ngx, get = pdk.get, dict = ngx.shared.headgate_logins, sign = pdk.sign, now = pdk.now,
        hasher = hasher.new({
            semaphore = require "ngx.semaphore", spawn = function(f) return ngx.timer.at(0, f) end,
        }),
    }
    local check_basic, check_digest = basic.new(o), digest.new(o)

    --- @return a status, and with 401 a challenge
    local function check(rule, r)
        local users = lists:get(rule.users, r.stamp)
        if not users then
            return 503
        end
        return (rule.digest and check_digest or check_basic)(rule, users, r)
    end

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

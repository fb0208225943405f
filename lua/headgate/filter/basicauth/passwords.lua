--- Checks the password of a request against basicauth.Password, for annotations and for policies.
local basic = require "headgate.filter.basicauth.basic"
local digest = require "headgate.filter.basicauth.digest"
local hasher = require "headgate.filter.basicauth.hasher"

local _M = {}

local function build_users(decoded)
    local users = {}
    for name, hash in decoded.users:gmatch("([^\t\n]+)\t([^\n]+)") do
        users[name] = hash
    end
    return users
end

--- Prepare the pushed settings in place.
function _M.build(rule)
    rule.quoted_realm = '"' .. rule.realm:gsub('["\\]', "\\%0") .. '"'
end

local function new_checker(pdk)
    local ngx, lists = ngx, pdk.setting(build_users)
    local o = {
        ngx = ngx, get = pdk.get, store = pdk.store, sign = pdk.sign, now = pdk.now,
        dict = ngx.shared.headgate_verdicts, -- a client whose nonce was evicted just gets another
        hasher = hasher.new({
            semaphore = require "ngx.semaphore", spawn = function(f) return pdk.later(0, f) end,
        }),
    }
    local check_basic, check_digest = basic.new(o), digest.new(o)
    local function users_of(rule, r)
        return (lists:get(rule.users, r.stamp))
    end
    local function check(rule, r)
        local users = users_of(rule, r)
        if not users then
            return 503
        end
        return (rule.digest and check_digest or check_basic)(rule, users, r)
    end
    return check, users_of
end

-- A worker has one queue for slow hashes, whoever asks.
local owner, checker, user_finder

--- @treturn function function(rule, r) gives a status; with 401 a challenge; and with 200 of basic
--   authentication the user as its third result
-- @treturn function function(rule, r) gives the stored hashes by user, or nil if they are missing
function _M.checker(pdk)
    if owner ~= pdk then
        owner = pdk
        checker, user_finder = new_checker(pdk)
    end
    return checker, user_finder
end

return _M

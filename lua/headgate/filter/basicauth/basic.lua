--- Basic authentication (RFC 7617). A password is hashed once; the workers then share the result
-- under a keyed hash of password and stored hash, so a changed Secret counts at once.
-- Each worker also remembers the keyed hashes of the headers that it has admitted.
local buffer = require "string.buffer"
local crypt = require "headgate.filter.basicauth.crypt"
local memory = require "headgate.pdk.memory"
local withheld = require("headgate.pdk.credentials").withheld

local find, lower, match, sub = string.find, string.lower, string.match, string.sub

local _M = {}

-- nginx.conf declares it.
local THREAD_POOL = "headgate_passwords"
local RIGHT_SECONDS, WRONG_SECONDS = 3600, 60
-- How long a worker admits a header without looking into the store again.
local REMEMBER_SECONDS = 60
-- The cost of some hashes grows with the length of the password.
local MAX_CREDENTIALS = 2048

--- @tparam table o ngx; get: reads variables of nginx; store: pdk.store; sign: function(text) gives
--   a keyed hash; hasher: see hasher.lua; now: function() seconds
-- @treturn function function(rule, users, r) gives 200, nil and the user; or 401 and a challenge;
--   or 500 or 503
function _M.new(o)
    local ngx, get, sign = o.ngx, o.get, o.sign
    local admitted, sent = memory.new(o.now), buffer.new()

    local function credentials(header)
        if lower(sub(header, 1, 6)) ~= "basic " then
            return nil
        end
        local text = ngx.decode_base64(match(header, "%S+", 7) or "")
        if not text or find(text, "\0", 1, true) then
            return nil
        end
        return match(text, "^([^:]*):(.*)$")
    end

    --- Keyed hashes are compared, so the time that it takes reveals nothing.
    local function judge(store, key, hash, stored)
        local right = sign(hash) == sign(stored)
        store:set(key, right, right and RIGHT_SECONDS or WRONG_SECONDS)
        return right
    end

    --- In an nginx without threads the worker hashes, and then serves others for as long.
    local function slow_hash(password, stored)
        if ngx.run_worker_thread then
            local _, hash = assert(ngx.run_worker_thread(THREAD_POOL,
                "headgate.filter.basicauth.crypt", "hash", password, stored))
            return hash
        end
        local started = o.now()
        local hash = crypt.hash(password, stored)
        ngx.update_time()
        ngx.sleep(math.max(o.now() - started, 0.001))
        return hash
    end

    local function verify(rule, password, stored)
        local store = o.store("passwords", rule.namespace)
        local key = sign(rule.namespace .. "\0" .. stored .. "\0" .. password)
        local right = store:get(key)
        if right ~= nil then
            return right
        end
        if sub(stored, 1, 1) == "{" then -- {SHA}, {SSHA} and {PLAIN} take a microsecond
            return judge(store, key, crypt.hash(password, stored), stored)
        end
        return o.hasher:run({
            key = key, namespace = rule.namespace, client = get("binary_remote_addr"),
            check = function() return judge(store, key, slow_hash(password, stored), stored) end,
        })
    end

    local function check(rule, users, header)
        local user, password = credentials(header)
        local stored = user and users[user]
        if stored then
            local right, err = verify(rule, password, stored)
            if right then
                return 200, nil, user
            elseif err then
                ngx.log(ngx.ERR, "cannot check a password: ", err)
                return 500
            elseif right == nil then
                return 503
            end
        end
        return 401, "Basic realm=" .. rule.quoted_realm
    end

    return function(rule, users, r)
        local header = withheld(r, "authorization")
        sent:reset()
        if not header then
            r.append(sent, "http_authorization", MAX_CREDENTIALS)
        elseif #header <= MAX_CREDENTIALS then
            sent:put(header)
        end
        local key = sign(sent)
        -- Another Secret, or another version of this one, has another table of users.
        local known = admitted:get(key, r.stamp)
        if known and known.users == users then
            return 200, nil, known.user
        end
        local status, challenge, user = check(rule, users, sent:get())
        if status == 200 then
            admitted:set(key, r.stamp, { users = users, user = user }, REMEMBER_SECONDS, #user)
        end
        return status, challenge, user
    end
end

return _M

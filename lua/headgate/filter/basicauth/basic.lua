--- HTTP Basic authentication (RFC 7617). Password hashes such as bcrypt are slow, so results are cached at two levels:
--
--   1. All workers share the result of each check. Its key is a keyed hash of the password and the stored hash,
--      so a change of the Kubernetes Secret takes effect at once.
--   2. Each worker caches the Authorization headers that it has accepted, also under a keyed hash.
local buffer = require "string.buffer"
local crypt = require "headgate.filter.basicauth.crypt"
local memory = require "headgate.pdk.memory"
local withheld = require("headgate.pdk.credentials").withheld

local find, lower, match, sub = string.find, string.lower, string.match, string.sub

local _M = {}

-- nginx.conf declares this thread pool.
local THREAD_POOL = "headgate_passwords"
-- How long the shared cache keeps the result for a correct and a wrong password.
local CORRECT_TTL, WRONG_TTL = 3600, 60
-- How long a worker accepts a header without consulting the shared cache again.
local WORKER_CACHE_TTL = 60
-- The longest Authorization header. It is limited because some hashes get slower with longer passwords.
local MAX_HEADER_BYTES = 2048

--- @tparam table deps
--   ngx: the nginx API
--   get(name): reads an nginx variable
--   store(kind, namespace): opens a key-value store that all workers share
--   sign(text): returns a keyed hash
--   hasher: the queue for slow password checks (hasher.lua)
--   now(): returns monotonic seconds
-- @treturn function takes the route's settings, the password hashes by user name, and the request. It returns 200, nil and the user;
-- or 401 and a challenge; or 500 or 503.
function _M.new(deps)
    local ngx, get, sign = deps.ngx, deps.get, deps.sign
    local worker_cache = memory.new(deps.now)
    local header_buffer = buffer.new()

    -- Return the user and the password from "Basic BASE64", or nil. NUL bytes are rejected, because the C hash function would stop there.
    local function parse_header(header)
        if lower(sub(header, 1, #"basic ")) ~= "basic " then
            return nil
        end
        local encoded = match(header, "%S+", #"basic " + 1)
        local text = ngx.decode_base64(encoded or "")
        if not text or find(text, "\0", 1, true) then
            return nil
        end
        return match(text, "^([^:]*):(.*)$")
    end

    --- Compare the hash of the client's password with the stored hash, and cache the result. Both are hashed again with a secret key,
    -- so the time that the comparison takes reveals nothing.
    local function compare_and_cache(store, key, hash, stored_hash)
        local correct = sign(hash) == sign(stored_hash)
        store:set(key, correct, correct and CORRECT_TTL or WRONG_TTL)
        return correct
    end

    --- Hash a password in a thread. If nginx was built without threads, hash it in the worker, and then sleep for the same time so that
    -- other requests can run.
    local function slow_hash(password, stored_hash)
        if ngx.run_worker_thread then
            local _, hash = assert(ngx.run_worker_thread(THREAD_POOL,
                "headgate.filter.basicauth.crypt", "hash", password, stored_hash))
            return hash
        end
        local started = deps.now()
        local hash = crypt.hash(password, stored_hash)
        ngx.update_time() -- nginx's cached clock has fallen behind during the hashing
        ngx.sleep(math.max(deps.now() - started, 0.001))
        return hash
    end

    -- Return whether the password is correct; nil if the queue is full; or nil and an error.
    local function verify(conf, password, stored_hash)
        local store = deps.store("passwords", conf.namespace)
        local key = sign(conf.namespace .. "\0" .. stored_hash .. "\0" .. password)
        local correct = store:get(key)
        if correct ~= nil then
            return correct
        end
        if sub(stored_hash, 1, 1) == "{" then -- the schemes {SHA}, {SSHA} and {PLAIN} take a microsecond, so they skip the queue
            return compare_and_cache(store, key, crypt.hash(password, stored_hash), stored_hash)
        end
        return deps.hasher:run({
            key = key, namespace = conf.namespace, client = get("binary_remote_addr"),
            check = function() return compare_and_cache(store, key, slow_hash(password, stored_hash), stored_hash) end,
        })
    end

    -- Authenticate an Authorization header. Return the HTTP status, the WWW-Authenticate challenge for a 401, and the user for a 200.
    local function check(conf, users, header)
        local user, password = parse_header(header)
        local stored_hash = user and users[user]
        if stored_hash then
            local correct, err = verify(conf, password, stored_hash)
            if correct then
                return 200, nil, user
            elseif err then
                ngx.log(ngx.ERR, "cannot check a password: ", err)
                return 500
            elseif correct == nil then
                return 503 -- too many checks are waiting
            end
        end
        return 401, "Basic realm=" .. conf.quoted_realm
    end

    return function(conf, users, r)
        -- The header may already have been removed from the request ("withheld") to hide it from the backend. withheld() returns
        -- the removed value in that case.
        local header = withheld(r, "authorization")
        -- Copy the header into a reusable buffer. r.append reads an nginx variable without creating a Lua string.
        header_buffer:reset()
        if not header then
            r.append(header_buffer, "http_authorization", MAX_HEADER_BYTES)
        elseif #header <= MAX_HEADER_BYTES then
            header_buffer:put(header)
        end
        local key = sign(header_buffer)
        -- An entry is valid only for the same table of users, which means the same version of the same Secret. It also expires when
        -- the configuration version, r.stamp, changes.
        local cached = worker_cache:get(key, r.stamp)
        if cached and cached.users == users then
            return 200, nil, cached.user
        end
        local status, challenge, user = check(conf, users, header_buffer:get())
        if status == 200 then
            worker_cache:set(key, r.stamp, { users = users, user = user }, WORKER_CACHE_TTL, #user) -- #user is the entry's size
        end
        return status, challenge, user
    end
end

return _M

--- Keeps logouts on disk as well as in shared memory, so that they outlast nginx. NAMESPACE.sessions has the hashes of the revoked
-- session IDs. NAMESPACE.reset has the time at which the namespace's list last overflowed, which ends all older sessions.
local _M = {}

local LONGEST_SESSION = 90 * 86400
local RESET_KEY = "time of overflow" -- a key has 16 bytes
-- Logouts whose namespace is unknown apply to all namespaces. The underscore rules out a clash with a real namespace.
local ANY_NAMESPACE = "_any"
local ALL_SAVED = "logouts are saved"
local RETRY_SECONDS = 60
local KEYS_PER_YIELD = 100

function _M.new(deps)
    local files, index, now = deps.files, deps.index, deps.wall_clock
    local self = {}

    local function retry_later_if(err)
        if err then
            deps.log("a logout is only in memory until its file can be written: ", err)
            if index:ttl(ALL_SAVED) == 0 then
                index:expire(ALL_SAVED, RETRY_SECONDS)
            end
        end
        return err
    end

    local function save_reset(namespace, time)
        local name = namespace .. ".reset"
        time = math.max(math.floor(time), files:get(name, RESET_KEY, now()) or 0)
        return files:put(name, RESET_KEY, time, time + LONGEST_SESSION + 1, now())
    end

    local function save(namespace, key, seconds)
        local name = namespace .. ".sessions"
        local err = files:put(name, deps.md5(key), 1, now() + seconds, now())
        if err == "full" then
            err = save_reset(namespace, now())
            if not err then
                os.remove(files.folder .. "/" .. name) -- the reset covers all its sessions
            end
        end
        return err
    end

    local function read(name, key, if_unreadable)
        local value, err = files:get(name, key, now())
        if err then
            deps.log("a session is refused, because the logouts cannot be read: ", err)
            return if_unreadable
        end
        return value
    end

    function self.extend(store)
        -- The namespace may come from another host, and becomes a file name.
        local namespace = store.namespace:match("^[%w-]+$") or ANY_NAMESPACE
        local extended = setmetatable({}, { __index = store })

        function extended.get(_, key)
            local digest = deps.md5(key)
            return store:get(key) or read(namespace .. ".sessions", digest, true) or read(ANY_NAMESPACE .. ".sessions", digest, true)
        end

        function extended.set(_, key, value, seconds)
            local ok, err = store:set(key, value, seconds)
            retry_later_if(save(namespace, key, seconds))
            if not ok and namespace ~= ANY_NAMESPACE then
                retry_later_if(save_reset(namespace, now()))
            end
            return ok, err
        end

        function extended.reset_at()
            local time = math.max(store:reset_at() or 0,
                read(namespace .. ".reset", RESET_KEY, math.huge) or 0, read(ANY_NAMESPACE .. ".reset", RESET_KEY, math.huge) or 0)
            return time > 0 and time or nil
        end

        return extended
    end

    --- Save what is only in memory, because a write has failed.
    function self.catch_up()
        if not index:safe_add(ALL_SAVED, true) then
            return
        end
        for _, key in ipairs(index:get_keys(0)) do
            local namespace = key:match("^reset at logouts/([%w-]+)$")
            if namespace and retry_later_if(save_reset(namespace, index:get(key))) then
                return
            end
        end
        if (index:get("total logouts") or 0) == 0 then
            return -- listing the entries locks the store, which may have 900,000 of other kinds
        end
        for i, key in ipairs(deps.entries:get_keys(0)) do
            local seconds = deps.is_logout(key) and deps.entries:ttl(key)
            if seconds and seconds > 0 then
                if retry_later_if(save(ANY_NAMESPACE, key, seconds)) then
                    return
                end
                if i % KEYS_PER_YIELD == 0 then
                    deps.yield()
                end
            end
        end
    end

    return self
end

return _M

--- Lets clients resume a TLS session on any edge host of a high-availability group. Each proxy encrypts its session tickets with its
-- own random key, rotates that key regularly, and sends it to the other hosts so that they can decrypt those tickets.
-- The hosts need no consensus, and no key is written to disk.
local random = require "headgate.ffi.random"

local _M = {}

-- A ticket key starts with its name, by which a ticket refers to the key that encrypted it.
local KEY_BYTES, NAME_BYTES = 80, 16
-- Keys in the shared dict. The version increases whenever a ticket key is added.
local OWN_KEY, VERSION_KEY, PREFIX = "own ticket key", "version of the ticket keys", "ticket key "
local MIN_ROTATION_SECONDS = 3600
-- Workers reread the keys at this interval, to notice expired keys.
local REFRESH_SECONDS = 60

function _M.name_of(key)
    return key:sub(1, NAME_BYTES)
end

--- Store a ticket key, so that its tickets are accepted for the given number of seconds.
function _M.store(dict, key, seconds)
    if #key == KEY_BYTES and seconds > 0
        and dict:safe_add(PREFIX .. _M.name_of(key), key, seconds) then
        dict:incr(VERSION_KEY, 1, 0)
    end
end

--- Return a table that maps each ticket key to its remaining lifetime in whole seconds.
function _M.all(dict)
    local keys = {}
    for _, name in ipairs(dict:get_keys(0)) do
        local key = name:sub(1, #PREFIX) == PREFIX and dict:get(name)
        if key then
            keys[key] = math.floor(dict:ttl(name) or 0)
        end
    end
    return keys
end

--- Wrap the ClientHello handler so that it installs the ticket keys first.
-- @tparam function|nil next_handler
-- @tparam table deps
--   group: holds the shared dict, and sends entries to the other hosts (group/sender.lua)
--   seconds: the lifetime of a TLS session
--   now: returns monotonic seconds
--   keys: passes the keys to the TLS library (ffi/ticket_keys.lua)
-- @treturn function
function _M.before_hello(next_handler, deps)
    local dict, version, refresh_at = deps.group.dict, nil, 0
    local rotation = math.max(MIN_ROTATION_SECONDS, deps.seconds / 2)

    local function refresh_keys()
        -- The own key expires after each rotation period. The first worker whose safe_add succeeds provides the next key.
        if not dict:get(OWN_KEY) then
            -- A key must outlive its last ticket, which a worker may issue up to REFRESH_SECONDS after the rotation.
            local fresh, seconds = random.bytes(KEY_BYTES), rotation + REFRESH_SECONDS + deps.seconds
            if dict:safe_add(OWN_KEY, fresh, rotation) then
                _M.store(dict, fresh, seconds)
                deps.group:copy("TICKET_KEY", _M.name_of(fresh), fresh, seconds)
            end
        end
        version, refresh_at = dict:get(VERSION_KEY), deps.now() + REFRESH_SECONDS
        -- The first key in the list encrypts new tickets. If the dict has no own key, this worker uses a temporary key.
        local list = { dict:get(OWN_KEY) or random.bytes(KEY_BYTES) }
        for key in pairs(_M.all(dict)) do
            list[#list + 1] = key
        end
        deps.keys.set(table.concat(list))
    end

    return function()
        if deps.now() >= refresh_at or dict:get(VERSION_KEY) ~= version then
            refresh_keys()
        end
        deps.keys.use()
        if next_handler then
            return next_handler()
        end
    end
end

return _M

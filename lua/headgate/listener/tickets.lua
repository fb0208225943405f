--- Lets clients resume TLS sessions on every host of the group. Each proxy seals its tickets with a
-- random key of its own, replaces that key regularly, and sends it to the others. So the hosts need
-- not agree on anything, and no key reaches a disk.
local random = require "headgate.ffi.random"

local _M = {}

local KEY_BYTES, NAME_BYTES = 80, 16
local OWN, VERSION, PREFIX = "own ticket key", "version of the ticket keys", "ticket key "
local LEAST_ROTATION_SECONDS = 3600
-- A worker notices after this time that a key has expired.
local READ_SECONDS = 60

function _M.name_of(key)
    return key:sub(1, NAME_BYTES)
end

--- Accept the tickets of a key for some seconds.
function _M.store(dict, key, seconds)
    if #key == KEY_BYTES and seconds > 0
        and dict:safe_add(PREFIX .. _M.name_of(key), key, seconds) then
        dict:incr(VERSION, 1, 0)
    end
end

--- @treturn table the whole seconds that are left, by key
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

--- Put the keys in front of the phase of the ClientHello.
-- @tparam function|nil hello
-- @tparam table o group: see group/sender.lua; seconds: that a session lasts; now: monotonic
--   seconds; keys: see ffi/ticket_keys.lua
-- @treturn function
function _M.before_hello(hello, o)
    local dict, version, due = o.group.dict, nil, 0
    local rotation = math.max(LEAST_ROTATION_SECONDS, o.seconds / 2)

    local function read()
        if not dict:get(OWN) then
            local fresh, seconds = random.bytes(KEY_BYTES), rotation + READ_SECONDS + o.seconds
            if dict:safe_add(OWN, fresh, rotation) then
                _M.store(dict, fresh, seconds)
                o.group:copy("TICKET_KEY", _M.name_of(fresh), fresh, seconds)
            end
        end
        version, due = dict:get(VERSION), o.now() + READ_SECONDS
        local list = { dict:get(OWN) or random.bytes(KEY_BYTES) }
        for key in pairs(_M.all(dict)) do
            list[#list + 1] = key
        end
        o.keys.set(table.concat(list))
    end

    return function()
        if o.now() >= due or dict:get(VERSION) ~= version then
            read()
        end
        o.keys.use()
        if hello then
            return hello()
        end
    end
end

return _M

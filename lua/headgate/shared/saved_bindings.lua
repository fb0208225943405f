--- Keeps the bindings of `sessionAffinity: ClientIP` in a file, so that a new nginx finds them. A slot has room only for a checksum of
-- the endpoint's address. Errors are ignored, because the shared dict has the binding too, and losing it only moves a client.
local MAX_CLOCK_JUMP = require "headgate.shared.clock_jump"

local _M = {}

local FILE = "all.clients"
local KEYS_PER_YIELD = 100

--- @tparam table deps files, dict (the bindings in memory), meta (a dict that evicts nothing), md5, crc32, wall_clock and yield
function _M.new(deps)
    local self = {}

    function self.save(key, address, seconds)
        local now = deps.wall_clock()
        deps.files:put(FILE, deps.md5(key), deps.crc32(address), now + seconds, now)
    end

    function self.find(key, peers_by_address)
        local checksum = deps.files:get(FILE, deps.md5(key), deps.wall_clock())
        if not checksum then
            return nil
        end
        for address, peer in pairs(peers_by_address) do
            if deps.crc32(address) == checksum then
                return peer
            end
        end
    end

    --- Save the bindings that an earlier release has left in the dict. Only the first call in an nginx does anything.
    function self.catch_up()
        if not deps.meta:safe_add("bindings are in the runtime directory", true) then
            return
        end
        for i, key in ipairs(deps.dict:get_keys(0)) do
            local address, seconds = deps.dict:get(key), (deps.dict:ttl(key) or 0) - MAX_CLOCK_JUMP
            if address and seconds > 0 then
                self.save(key, address, seconds)
            end
            if i % KEYS_PER_YIELD == 0 then
                deps.yield()
            end
        end
    end

    return self
end

return _M

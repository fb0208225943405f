--- Keeps the bindings of `sessionAffinity: ClientIP` in a file, so that a new nginx finds them. A slot has room only for a checksum of
-- the endpoint's address. Errors are ignored, because the shared dict has the binding too, and losing it only moves a client.
local _M = {}

local FILE = "all.clients"

--- @tparam table deps files, md5, crc32 and wall_clock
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

    return self
end

return _M

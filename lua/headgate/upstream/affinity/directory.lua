--- Names the peers of an upstream for sticky sessions, of Ingresses and of routes. A name is a
-- keyed hash of the address: it reveals nothing about the pod, and every edge host agrees on it.
local sub = string.sub

local _M = {}
local mt = { __index = _M }

-- Gives 16 characters of base64, which are all cookie-octets (RFC 6265 section 4.1.1).
local HASH_BYTES = 12

function _M.hash(ngx, key, text)
    return ngx.encode_base64(sub(ngx.hmac_sha1(key, text), 1, HASH_BYTES))
end

--- @tparam function name_of function(address)
function _M.new(name_of)
    return setmetatable({ name_of = name_of, names = {} }, mt)
end

--- The peers by name. Afterwards, self.names holds their names by address.
-- @tparam table of has the lists ready and draining; only new addresses are hashed
function _M:peers(of)
    if self.ready ~= of.ready or self.draining ~= of.draining then
        local known = self.names
        self.ready, self.draining, self.names, self.by_name = of.ready, of.draining, {}, {}
        for _, list in ipairs({ of.ready, of.draining }) do
            for _, peer in ipairs(list) do
                local name = known[peer.address] or self.name_of(peer.address)
                self.names[peer.address], self.by_name[name] = name, peer
            end
        end
    end
    return self.by_name
end

return _M

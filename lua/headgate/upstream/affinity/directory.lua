--- Names the peers of an upstream for sticky sessions, of Ingresses and of routes. A name is a
-- keyed hash of the address: it reveals nothing about the pod, and every edge host agrees on it.
--
-- For a NodePort with one pod behind it (peer.pod), the second half of the name is that of the
-- pod's name. So the session finds its pod again when the pod itself becomes the peer.
local sub = string.sub

local _M = {}
local mt = { __index = _M }

-- Gives 16 characters of base64, which are all cookie-octets (RFC 6265 section 4.1.1).
local HASH_BYTES = 12
local NAME_LENGTH, HALF = 16, 8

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
        self.by_half = nil
        for _, list in ipairs({ of.ready, of.draining }) do
            for _, peer in ipairs(list) do
                local name = known[peer.address] or self.name_of(peer.address)
                self.names[peer.address], self.by_name[name] = name, peer
            end
        end
    end
    return self.by_name
end

--- The name that a new session gets for a peer.
function _M:name(peer)
    local name = self.names[peer.address] or self.name_of(peer.address)
    return peer.pod and sub(name, 1, HALF) .. sub(self.name_of(peer.pod), HALF + 1) or name
end

--- Two clusters can have the same pod address, so the second half counts only with one cluster.
local function index_halves(self)
    local by_half = {}
    for _, peer in pairs(self.by_name) do
        local name = self:name(peer)
        by_half[sub(name, 1, HALF)] = peer
        if not peer.cluster then
            by_half[sub(name, HALF + 1)] = peer
        end
    end
    return by_half
end

--- The peer for a result of name(): the one at the same address, or else the one with the same pod.
-- @tparam table of as for peers()
-- @param name a text (span.lua) from the client
-- @treturn table|nil
function _M:find(of, name)
    local peer = self:peers(of)[name]
    if peer or #name ~= NAME_LENGTH then
        return peer
    end
    self.by_half = self.by_half or index_halves(self)
    return self.by_half[name:sub(1, HALF)] or self.by_half[name:sub(HALF + 1)]
end

return _M

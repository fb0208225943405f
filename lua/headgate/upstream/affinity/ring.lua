--- A consistent hash ring for sticky sessions, over the ready and the draining peers (endpoints) of an upstream.
-- A draining peer keeps its existing sessions, but gets no new ones. So there are two rings (upstream/chash.lua):
-- `all` contains every peer, and `staying` only the ready peers. The opposite of `staying` is `leaving`, the set of draining addresses.
--
-- In the methods, `key` identifies a session, and `ctx` is the balancer's context, with the peers that the request has already tried.
-- A ring's owner(key) is the peer to which the key hashes. Its winner(key, ctx) is the owner or, if that is unavailable, the next
-- available peer on the ring.
local chash = require "headgate.upstream.chash"
local resumable = require "headgate.upstream.affinity.resumable"

local _M = {}
local mt = { __index = _M }

local function concat_lists(a, b)
    local all = {}
    for i = 1, #a do
        all[i] = a[i]
    end
    for i = 1, #b do
        all[#all + 1] = b[i]
    end
    return all
end

--- Create the rings.
-- @tparam table ready the list of ready peers
-- @tparam table draining the list of draining peers
-- @tparam table|nil previous the object that this one replaces. Its rings are reused if their peers are unchanged.
-- @tparam function crc32
-- @tparam boolean|nil ketama true places the peers as ingress-nginx does
function _M.new(ready, draining, previous, crc32, ketama)
    local self = { crc32 = crc32, ketama = ketama, ready = ready, leaving = {} }
    -- The addresses in `leaving` must not get new sessions. If all peers are draining, the set stays empty, so that new sessions still find
    -- a peer.
    if #ready > 0 and #draining > 0 then
        for _, peer in ipairs(draining) do
            self.leaving[peer.address] = true
        end
    end
    self.all = chash.new(concat_lists(ready, draining), previous and previous.all, crc32, ketama)
    if not next(self.leaving) then
        self.staying = self.all
    else
        self.previous_staying = previous and previous.staying -- ready_ring() builds `staying` later, and may reuse this old ring
    end
    return setmetatable(self, mt)
end

--- The ring of the ready peers, which is built at its first use.
local function ready_ring(self)
    if not self.staying then
        self.staying = chash.new(self.ready, self.previous_staying, self.crc32, self.ketama)
        self.previous_staying = nil
    end
    return self.staying
end

--- The peer that a key belongs to, even if it is unavailable.
-- @tparam string key
-- @treturn table
function _M:owner(key)
    return self.all:owner(key)
end

--- Pick the peer for an existing session: the key's owner if it is available, or else a substitute, preferably one that is not draining.
-- @treturn table|nil nil if no peer is available
function _M:pick_for_session(key, ctx)
    local owner = self.all:owner(key)
    -- Ask resumable() first, because winner() skips an owner that has only just stopped responding to probes. Such an owner keeps its
    -- existing sessions.
    if owner and resumable(owner, ctx.tried) then
        return owner
    end
    local peer = self.all:winner(key, ctx)
    -- If the substitute is draining, look for a ready peer instead.
    if peer and self.leaving[peer.address] and owner ~= peer then
        return ready_ring(self):winner(key, ctx) or peer
    end
    return peer
end

--- Pick a ready peer for a new session.
-- @treturn table|nil nil if no ready peer is available
function _M:pick_ready(key, ctx)
    return ready_ring(self):winner(key, ctx)
end

--- Return the owner of a key if it can take a new session, which means that it is available and not draining. To start a session, callers
-- try random keys until this returns a peer.
-- @treturn table|nil
function _M:available_owner(key, ctx)
    local peer = self.all:winner(key, ctx)
    if peer and not self.leaving[peer.address] and self.all:owner(key) == peer then
        return peer
    end
end

return _M

--- Binds a client's address to a peer until it was idle for some time (a Service's sessionAffinity:
-- ClientIP). A consistent hash picks the peer of a new client. A shared dict then remembers the
-- binding, so that new peers take no known client. When the dict evicts a binding, the client falls
-- back to the hash, and mostly gets the same peer. The other hosts of the group get copies.
local CLOCK_JUMP = require "headgate.shared.clock_jump"
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"
local ring = require "headgate.upstream.affinity.ring"
local unmapped = require("headgate.http.text").unmapped

local floor, format, max = math.floor, string.format, math.max

local _M = {}
local mt = { __index = _M }

-- A binding is written again after this part of its time, not with each request.
local REFRESH_PART = 16

--- @tparam table o kind, id, ready, draining, previous, key, timeout: seconds; get; now; crc32;
--   dict: shared dict that may evict; group: see group/sender.lua, or nil; ring: places new clients
--   instead of the hash ring of all peers, or nil
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(o)
    local previous = o.previous
    local self = {
        kind = o.kind, key = o.key, get = o.get, now = o.now, dict = o.dict, peers = {},
        group = o.group, prefix = format("%08x", o.crc32(o.id)),
        refresh = max(1, floor(o.timeout / REFRESH_PART)),
        ring = o.ring or ring.new(o.ready, o.draining, previous and previous.ring, o.crc32),
    }
    -- A binding that was not written again must not end early.
    self.ttl = o.timeout + self.refresh
    for _, list in ipairs({ o.ready, o.draining }) do
        for _, peer in ipairs(list) do
            self.peers[peer.address] = peer
        end
    end
    return setmetatable(self, mt)
end

--- Store a binding, of this host or of another.
function _M.bind(dict, key, address, seconds, now)
    dict:set(key, address, seconds + CLOCK_JUMP, floor(now))
end

local function bind(self, key, peer, now)
    _M.bind(self.dict, key, peer.address, self.ttl, now)
    if self.group then
        self.group:copy("BINDING", key, peer.address, self.ttl)
    end
end

--- The peer that a client is bound to, and when the binding was written.
local function binding(self, key, now)
    local address, written = self.dict:get(key)
    if address and now - (written or 0) < self.ttl then
        return self.peers[address], written
    end
end

--- Pick the peer of the client.
function _M:pick(upstream, ctx, pick)
    ctx.any = false
    local address, now = unmapped(self.get("binary_remote_addr") or ""), floor(self.now())
    local key = self.prefix .. address
    local own, written = binding(self, key, now)
    if own then
        if now - written >= self.refresh then
            bind(self, key, own, now)
        end
        if resumable(own, ctx.tried) then
            return own
        end
    end
    local peer = self.ring:settle(address, ctx)
    if not peer then
        return hashed.pick(self, upstream, ctx, pick)
    end
    if not own then
        bind(self, key, peer, now)
    end
    return peer
end

return _M

--- Session affinity by client IP (a Service's `sessionAffinity: ClientIP`). A client stays bound to one peer (endpoint) until
-- the client has been idle for a timeout.
--
-- A consistent hash picks the peer of a new client. The binding is then stored in a shared dict, so that adding a peer does not move
-- existing clients, and is replicated to the other edge hosts. A copy in a file serves a new nginx.
local MAX_CLOCK_JUMP = require "headgate.shared.clock_jump"
local hashed = require "headgate.upstream.affinity.hashed"
local can_resume_session = require "headgate.upstream.affinity.resumable"
local ring = require "headgate.upstream.affinity.ring"
local unmap_ipv4 = require("headgate.http.text").unmapped

local floor, format, max = math.floor, string.format, math.max

local _M = {}
local mt = { __index = _M }

-- A binding is not rewritten for every request, but only after 1/16 of its timeout.
local REFRESHES_PER_TIMEOUT = 16

--- options.timeout is the idle timeout of a binding, in seconds. options.dict may evict entries. saved_bindings, group and ring are
-- optional.
function _M.new(options)
    local previous = options.previous
    local self = {
        kind = options.kind, key = options.key, get = options.get, now = options.now, dict = options.dict,
        peers_by_address = {},
        group = options.group, saved = options.saved_bindings,
        -- A binding's key is this prefix followed by the client IP, so each upstream has its own bindings.
        prefix = format("%08x", options.crc32(options.id)),
        refresh_seconds = max(1, floor(options.timeout / REFRESHES_PER_TIMEOUT)),
        ring = options.ring or ring.new(options.ready, options.draining, previous and previous.ring, options.crc32),
    }
    -- With a timeout of 160 s, a binding is rewritten at most every 10 s. The client's last request may thus come 10 s after the last
    -- write, so the binding must live for 170 s.
    self.ttl = options.timeout + self.refresh_seconds
    for _, list in ipairs({ options.ready, options.draining }) do
        for _, peer in ipairs(list) do
            self.peers_by_address[peer.address] = peer
        end
    end
    return setmetatable(self, mt)
end

--- Store a binding that this host or another host has made.
-- nginx expires dict entries by the wall clock, so setting that clock forward would drop live bindings. We therefore give nginx a TTL that
-- is a day too long. find_binding checks the real expiry itself, using the monotonic time at which the binding was written.
function _M.bind(dict, binding_key, address, ttl, now)
    local written_at = floor(now) -- stored in the entry's integer field "flags"
    dict:set(binding_key, address, ttl + MAX_CLOCK_JUMP, written_at)
end

local function bind_and_replicate(self, binding_key, peer, now)
    _M.bind(self.dict, binding_key, peer.address, self.ttl, now)
    if self.saved then
        self.saved.save(binding_key, peer.address, self.ttl)
    end
    if self.group then
        self.group:copy("BINDING", binding_key, peer.address, self.ttl)
    end
end

--- The peer is nil if it has left the upstream.
local function find_binding(self, binding_key, now)
    local address, written_at = self.dict:get(binding_key)
    if address and now - (written_at or 0) < self.ttl then
        return self.peers_by_address[address], written_at
    elseif not address and self.saved then
        return self.saved.find(binding_key, self.peers_by_address), -math.huge -- overdue, so that it is written to the dict
    end
end

--- While the client's peer is unavailable, another peer serves the client, but the binding stays.
function _M:pick(upstream, ctx, pick_by_algorithm)
    ctx.any = false
    local client_ip = unmap_ipv4(self.get("binary_remote_addr") or "")
    local now = floor(self.now())
    local binding_key = self.prefix .. client_ip
    local bound_peer, written_at = find_binding(self, binding_key, now)
    if bound_peer then
        if now - written_at >= self.refresh_seconds then
            bind_and_replicate(self, binding_key, bound_peer, now)
        end
        if can_resume_session(bound_peer, ctx.tried) then
            return bound_peer
        end
    end
    local peer = self.ring:pick_ready(client_ip, ctx)
    if not peer then
        return hashed.pick(self, upstream, ctx, pick_by_algorithm)
    end
    if not bound_peer then -- otherwise keep the binding, so that the client returns to its peer when that recovers
        bind_and_replicate(self, binding_key, peer, now)
    end
    return peer
end

return _M

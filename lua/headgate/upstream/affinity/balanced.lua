--- Sticky cookie, mode "balanced": the cookie holds a random key, and a consistent hash of it picks
-- the peer. A new peer takes its share of the sessions, and those of a removed peer spread over all
-- others. All edge hosts agree without storing sessions.
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"
local ring = require "headgate.upstream.affinity.ring"

local format = string.format

local _M = {}
local mt = { __index = _M }

-- How many random keys are tried to find one whose peer is available.
local KEYS = 20
local WORD = 4294967296
local NONE = {}

--- @tparam table o kind, ready, draining, previous, jar: see upstream/affinity/cookie.lua, cookie,
--   key, random, crc32
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(o)
    local previous = o.previous
    return setmetatable({
        kind = o.kind, jar = o.jar, key = o.key, random = o.random,
        change = o.cookie.changeOnFailure,
        ring = ring.new(o.ready, o.draining, previous and previous.ring, o.crc32),
        crc32 = o.crc32, serving = #o.ready > 0 and o.ready or o.draining,
        ketama_before = previous and (previous.ketama or previous.ketama_before),
    }, mt)
end

--- The ring for keys in the format of ingress-nginx, which knows no draining peers. It has twenty
-- times the points, so it is built at its first use.
local function ketama(self)
    if not self.ketama then
        self.ketama = ring.new(self.serving, NONE, self.ketama_before, self.crc32, true)
        self.ketama_before = nil
    end
    return self.ketama
end

--- Has the peer of a session failed? One that is only full has not.
local function failed(sessions, key, ctx)
    local own = sessions:owner(key)
    return not resumable(own, ctx.tried) and not own.full
end

local function new_session(self, ctx)
    local random, sessions = self.random, self.jar.compatible and ketama(self) or self.ring
    for _ = 1, KEYS do
        local key = format("%08x%08x", random() * WORD, random() * WORD)
        local peer = sessions:home(key, ctx)
        if peer then
            self.jar:send(key)
            return peer
        end
    end
end

--- Pick the peer of the session, or begin one.
function _M:pick(upstream, ctx, pick)
    ctx.any = false
    local key, compatible = self.jar:read()
    local sessions = compatible and ketama(self) or self.ring
    local peer
    if key and not (self.change and failed(sessions, key, ctx)) then
        peer = sessions:keep(key, ctx)
    else
        peer = new_session(self, ctx)
    end
    return peer or hashed.pick(self, upstream, ctx, pick)
end

return _M

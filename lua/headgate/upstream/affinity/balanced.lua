--- Sticky cookie, mode "balanced": the cookie holds a random key, and a consistent hash of it picks
-- the peer. A new peer takes its share of the sessions, and those of a removed peer spread over all
-- others. All edge hosts agree without storing sessions.
local eligible = require "headgate.upstream.algorithm.eligible"
local hashed = require "headgate.upstream.affinity.hashed"
local ring = require "headgate.upstream.affinity.ring"

local format = string.format

local _M = {}
local mt = { __index = _M }

-- How many random keys are tried to find one whose peer is available.
local KEYS = 20
local WORD = 4294967296

--- @tparam table o kind, ready, draining, previous, jar: see upstream/affinity/cookie.lua, cookie,
--   key, random, crc32
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(o)
    local previous = o.previous
    return setmetatable({
        kind = o.kind, jar = o.jar, key = o.key, random = o.random,
        change = o.cookie.changeOnFailure,
        ring = ring.new(o.ready, o.draining, previous and previous.ring, o.crc32),
    }, mt)
end

--- Has the peer of a session failed? One that is only full has not.
local function failed(self, key, ctx)
    local own = self.ring:owner(key)
    return not eligible(own, ctx) and not own.full
end

local function new_session(self, ctx)
    local random = self.random
    for _ = 1, KEYS do
        local key = format("%08x%08x", random() * WORD, random() * WORD)
        local peer = self.ring:home(key, ctx)
        if peer then
            self.jar:send(key)
            return peer
        end
    end
end

--- Pick the peer of the session, or begin one.
function _M:pick(upstream, ctx, pick)
    ctx.any = false
    local key = self.jar:read()
    local peer
    if key and not (self.change and failed(self, key, ctx)) then
        peer = self.ring:keep(key, ctx)
    else
        peer = new_session(self, ctx)
    end
    return peer or hashed.pick(self, upstream, ctx, pick)
end

return _M

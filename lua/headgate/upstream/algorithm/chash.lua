--- Consistent hash of the upstream's key (hash_key.lua). Requests without a key get a random peer.
-- With a subset, each key has a group of that many peers, and gets a random one of them.
local chash = require "headgate.upstream.chash"
local weighted_random = require "headgate.upstream.algorithm.random"

local min = math.min

local _M = {}
local mt = { __index = _M }

function _M.new(peers, previous, options)
    local subset = options.subset and min(options.subset, #peers) or 1
    -- A key such as the client IP often stands for a session, so it waits for a peer that pauses.
    -- With a subset, the key is not bound to one peer, and has no reason to wait.
    local sticky = subset == 1
    return setmetatable({
        peers = peers, random = options.random,
        ring = chash.new(peers, previous and previous.ring, options.hash, options.ketama, sticky),
        draws = weighted_random.new(peers, nil, options),
        subset = subset,
    }, mt)
end

function _M:pick(ctx)
    local key, subset = ctx.key, self.subset
    -- A group of all peers needs no hash.
    if not key or subset > 1 and subset == #self.peers then
        return self.draws:pick(ctx)
    end
    if subset > 1 then
        return self.ring:ranked(key, ctx, self.random(subset))
    end
    return self.ring:winner(key, ctx)
end

return _M

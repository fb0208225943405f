--- The load-balancing algorithm "round_robin": smooth weighted round robin, as in nginx. For peers (endpoints) a, b and c with the
-- weights 5, 1 and 1, the picks are a a b a c a a. To get that order, each peer has a running number, its "balance". A pick adds every
-- peer's weight to its balance, chooses the peer with the highest balance, and subtracts the sum of the weights from that balance.
-- If all weights are equal, no balances are needed, and the peers simply take turns.
--
-- Whenever the peers change, a new instance replaces the old one, and continues where the old one has stopped.

local eligible = require "headgate.upstream.algorithm.eligible"
local weighted_random = require "headgate.upstream.algorithm.random"

local _M = {}
local mt = { __index = _M }

-- Smooth round robin scans all peers for each request. An upstream with more weighted peers than this uses weighted random instead.
local MAX_WEIGHTED = 256
local RESPECT_SLOW_START, IGNORE_SLOW_START = false, true
-- An instance inherits these defaults through its metatable, and stores only values that differ. That saves memory, because most instances
-- use the defaults.
_M.random = math.random
_M.weighted = false

--- Return the index after which a new instance continues the round. previous.last is the index of the old instance's last pick. This works
-- because the peers keep their order from one list to the next.
local function resume_position(peers, previous)
    local index_by_address = {}
    for i, peer in ipairs(peers) do
        index_by_address[peer.address] = i
    end
    for i = previous.last, 1, -1 do
        local found = index_by_address[previous.peers[i].address]
        if found then
            return found
        end
    end
    return 0
end

function _M.new(peers, previous, options)
    local weighted = false
    local total = 0
    for _, peer in ipairs(peers) do
        weighted = weighted or peer.weight ~= peers[1].weight
        total = total + peer.weight
    end
    local self = {
        peers = peers,
        -- The index of the last picked peer, or 0 if the first peer is next. Without a previous instance, start at a random place, so that
        -- the workers do not all begin with the same peer.
        last = previous and resume_position(peers, previous) or options.random(#peers) - 1,
    }
    if options.random ~= _M.random then
        self.random = options.random
    end
    if weighted then
        local previous_balances = previous and previous.balances or {}
        -- Carry the balances over by address, and scale them to the new weights.
        local scale = 0
        if previous and previous.total then
            scale = total / previous.total
        end
        self.weighted = true
        self.total = total
        self.balances = {}
        for _, peer in ipairs(peers) do
            self.balances[peer.address] = (previous_balances[peer.address] or 0) * scale
        end
    end
    if weighted and #peers > MAX_WEIGHTED then
        self.random_picker = weighted_random.new(peers, nil, options)
    end
    return setmetatable(self, mt)
end

local function pick_unweighted(self, ctx, ignore_slow_start)
    local peers, n, random = self.peers, #self.peers, self.random
    local index = self.last
    for _ = 1, n do
        index = index % n + 1
        local peer = peers[index]
        local share = peer.share
        if eligible(peer, ctx) then
            if ignore_slow_start or not share or random() < share then
                self.last = index
                return peer
            end
        end
    end
end

local function pick_weighted(self, ctx)
    local peers, balances = self.peers, self.balances
    local eligible_weight = 0
    local best
    for i = 1, #peers do
        local peer = peers[i]
        if eligible(peer, ctx) then
            local address, weight = peer.address, peer.weight * (peer.share or 1)
            eligible_weight = eligible_weight + weight
            balances[address] = balances[address] + weight
            if not best or balances[address] > balances[best.address] then
                best = peer
            end
        end
    end
    if best then
        balances[best.address] = balances[best.address] - eligible_weight
    end
    return best
end

function _M:pick(ctx)
    if self.random_picker then
        return self.random_picker:pick(ctx)
    end
    if self.weighted then
        return pick_weighted(self, ctx)
    end
    return pick_unweighted(self, ctx, RESPECT_SLOW_START) or pick_unweighted(self, ctx, IGNORE_SLOW_START)
end

return _M

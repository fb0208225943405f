--- The load-balancing algorithm "least_conn". It picks the peer (endpoint) with the fewest requests in flight relative to its weight.
-- Ties are broken by round robin. Otherwise the first peer would get all requests of a quiet upstream.
--
-- A peer that fails at once is always idle, and would get most requests. So after each failure it "rests" for the picks that the other
-- peers would get in one round. A peer that always fails then gets no more than its share.
local eligible = require "headgate.upstream.algorithm.eligible"
local weighted_random = require "headgate.upstream.algorithm.random"

local ceil, max, min = math.ceil, math.max, math.min

local _M = {}
local mt = { __index = _M }

-- Scanning 10,000 peers would dominate the cost of a request. So a pick normally scans only a window of this many peers,
-- which begins where the previous window ended.
local WINDOW_SIZE = 128
-- This is added to the score of a resting peer, which is therefore picked only if no other peer can be.
local RESTING_SCORE = 1e6
-- The rests of concurrent failures add up, but only to this many, so that a peer that has recovered soon gets requests again.
local MAX_RESTS = 16

function _M.new(peers, previous, options)
    local self = {
        peers = peers, in_flight = options.load,
        weights_differ = false, total_weight = 0,
        picks = previous and previous.picks or 0, -- the clock by which peers rest
        rests_until = {}, -- the last pick that a peer sits out, by address
        balances = {}, -- each peer's accumulated weight in the round robin, by address
        scores = {}, -- a scratch list for pick_weighted()
    }
    local previous_balances = previous and previous.balances or {}
    for _, peer in ipairs(peers) do
        self.weights_differ = self.weights_differ or peer.weight ~= peers[1].weight
        self.balances[peer.address] = previous_balances[peer.address] or 0
        self.total_weight = self.total_weight + peer.weight
        self.rests_until[peer.address] = previous and previous.rests_until[peer.address]
    end
    self.random_picker = weighted_random.new(peers, nil, options)
    -- The next scan begins after this index. It starts at random, so that the workers do not all begin with the same peer.
    self.scan_offset = options.random(#peers) - 1
    return setmetatable(self, mt)
end

local function load_score(self, peer, ctx)
    if not eligible(peer, ctx) then
        return nil
    end
    local load = self.in_flight(peer)
    if peer.share then
        -- Make a peer in slow start look busier, by dividing its load by its share. A load of 0 would stay 0, so count the new request in,
        -- and take it out again afterwards. With a share of 0.25, an idle peer gets (0 + 1) / 0.25 - 1 = 3.
        load = (load + 1) / peer.share - 1
        self.saw_slow_start = true
    end
    local is_resting = self.picks <= (self.rests_until[peer.address] or 0)
    return load / peer.weight + (is_resting and RESTING_SCORE or 0)
end

local function pick_unweighted(self, ctx, window_size)
    local peers, peer_count, index = self.peers, #self.peers, self.scan_offset
    local best, min_score, best_index
    for _ = 1, window_size do
        index = index % peer_count + 1
        local score = load_score(self, peers[index], ctx)
        if score and (not min_score or score < min_score) then
            best, min_score, best_index = peers[index], score, index
        end
    end
    if best then
        if window_size == peer_count then
            self.scan_offset = best_index -- Continue after the winner, so that tied peers take turns.
        else
            self.scan_offset = index
        end
    end
    return best
end

local function pick_weighted(self, ctx, window_size)
    local peers, scores = self.peers, self.scores
    local peer_count = #peers
    local offset = self.scan_offset
    local min_score
    for i = 1, window_size do
        local peer = peers[(offset + i - 1) % peer_count + 1]
        local score = load_score(self, peer, ctx) or false -- nil would leave a hole in the list
        scores[i] = score
        if score and (not min_score or score < min_score) then
            min_score = score
        end
    end
    local balances = self.balances
    local total_weight = 0
    local best
    for i = 1, window_size do
        if min_score and scores[i] == min_score then
            local peer = peers[(offset + i - 1) % peer_count + 1]
            total_weight = total_weight + peer.weight
            balances[peer.address] = balances[peer.address] + peer.weight
            if not best or balances[peer.address] > balances[best.address] then
                best = peer
            end
        end
    end
    if best then
        balances[best.address] = balances[best.address] - total_weight
        if window_size < peer_count then
            self.scan_offset = offset + window_size
        end
    end
    return best
end

local function scan(self, ctx, window_size)
    if self.weights_differ then
        return pick_weighted(self, ctx, window_size)
    end
    return pick_unweighted(self, ctx, window_size)
end

function _M:observe(peer, _, failed)
    if failed then
        local rest = ceil(self.total_weight / peer.weight) - 1
        local start = max(self.rests_until[peer.address] or 0, self.picks)
        self.rests_until[peer.address] = min(start + rest, self.picks + MAX_RESTS * rest)
    end
end

function _M:pick(ctx)
    self.picks = self.picks + 1
    local peer_count = #self.peers
    self.saw_slow_start = false
    local best
    if peer_count > WINDOW_SIZE then
        best = scan(self, ctx, WINDOW_SIZE)
    end
    if not best then
        best = scan(self, ctx, peer_count)
    end
    if self.saw_slow_start then
        -- Under light load, some normal peer is always idle and wins the scan, so a peer in slow start would never warm up.
        -- Therefore also draw a peer at random, in proportion to weights and shares. Use the drawn peer if it is in slow start and idle.
        local drawn = self.random_picker:pick(ctx)
        local drawn_is_in_slow_start = drawn and drawn.share
        if drawn_is_in_slow_start and self.in_flight(drawn) == 0 then
            return drawn
        end
    end
    return best
end

return _M

--- The load-balancing algorithm "random". It picks a peer (endpoint) with a probability proportional to its weight. The algorithm keeps no
-- state, so any number of proxies together spread the load evenly.
--
-- Other algorithms use this module too. p2c (power of two choices) and ewma (lowest average latency) draw their two candidates with it.
-- chash (consistent hashing) uses it for requests without a key.

-- eligible(peer, ctx) is false if the peer is ejected, down or at its limit, or has already failed the current request.
local eligible = require "headgate.upstream.algorithm.eligible"

local floor = math.floor

local _M = {}
local mt = { __index = _M }

-- After drawing an unavailable peer this many times, pick() falls back to scanning all peers.
local MAX_DRAWS = 4
-- Slow start ramps up a new peer: its weight is multiplied by peer.share, which rises towards 1, and is nil afterwards. A share counts as
-- at least MIN_SHARE. Otherwise all weights could be 0 if all peers have only just started.
local MIN_SHARE = 0.001

--- Create the algorithm for a list of peers. The unused argument is the previous instance. options.random works like math.random.
function _M.new(peers, _, options)
    local self = { peers = peers, count = #peers, random = options.random }
    local weighted = false
    local sum = 0
    local sums = {} -- the cumulative weights: 5, 1, 1 gives 5, 6, 7
    for i, peer in ipairs(peers) do
        weighted = weighted or peer.weight ~= peers[1].weight
        sum = sum + peer.weight
        sums[i] = sum
    end
    -- The cumulative weights are only needed if the weights differ.
    self.sums = weighted and sums or nil
    return setmetatable(self, mt)
end

--- Return the index of the first cumulative weight in `sums` that exceeds the random number `ticket`.
local function search_cumulative(sums, ticket)
    local low, high = 1, #sums
    while low < high do
        local middle = floor((low + high) / 2)
        if sums[middle] > ticket then
            high = middle
        else
            low = middle + 1
        end
    end
    return low
end

local function effective_weight(peer)
    local share = peer.share
    if not share then
        return peer.weight
    end
    return peer.weight * (share > MIN_SHARE and share or MIN_SHARE)
end

--- Draw one of the eligible peers other than `excluded`. The first loop adds up their weights. The second loop finds the peer on whose part
-- of that total the random ticket falls.
local function draw_by_scan(self, ctx, excluded)
    local peers, total = self.peers, 0
    for i = 1, self.count do
        local peer = peers[i]
        if peer ~= excluded and eligible(peer, ctx) then
            total = total + effective_weight(peer)
        end
    end
    local ticket = self.random() * total
    local last
    for i = 1, self.count do
        local peer = peers[i]
        if peer ~= excluded and eligible(peer, ctx) then
            last = peer
            ticket = ticket - effective_weight(peer)
            if ticket < 0 then
                return peer
            end
        end
    end
    return last -- nil if no peer is eligible; otherwise only reached through a rounding error
end

--- Draw a peer. Each peer's chance is proportional to its weight, multiplied by its share while it is in slow start.
-- @tparam table|nil excluded a peer that must not be drawn
-- @treturn table|nil peer; nil when there is no eligible one
function _M:pick(ctx, excluded)
    local peers, sums, random = self.peers, self.sums, self.random
    for _ = 1, MAX_DRAWS do
        local index
        if sums then
            index = search_cumulative(sums, random() * sums[self.count])
        else
            index = random(self.count)
        end
        local peer = peers[index]
        local share = peer.share
        if peer ~= excluded and eligible(peer, ctx) then
            -- A peer in slow start is accepted only with the probability `share`.
            if not share or random() < share then
                return peer
            end
        end
    end
    return draw_by_scan(self, ctx, excluded)
end

--- Draw the second candidate for the algorithms p2c and ewma, which then take the less loaded of `first` and this candidate. A peer in slow
-- start is nearly idle, so it would win most comparisons and get too much traffic. Therefore such a candidate is sometimes dropped.
-- @treturn table|nil the second candidate; nil if `first` wins without a comparison
function _M:challenger(ctx, first)
    local second = self:pick(ctx, first)
    -- Keep the candidate with the probability second.share / first.share, where a missing share counts as 1. For example, a candidate with
    -- the share 0.2 is kept 20% of the time against a normal peer, and always against a peer with the share 0.1.
    if second and second.share and self.random() * (first.share or 1) >= second.share then
        return nil
    end
    return second
end

return _M

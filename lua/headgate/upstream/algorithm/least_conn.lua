--- The load-balancing algorithm "least_conn". It picks the peer (endpoint) with the fewest requests in flight relative to its weight.
-- Ties are broken by round robin. Otherwise the first peer would get all requests of a quiet upstream.
local eligible = require "headgate.upstream.algorithm.eligible"
local weighted_random = require "headgate.upstream.algorithm.random"

local _M = {}
local mt = { __index = _M }

-- Scanning 10,000 peers would dominate the cost of a request. So at most this many are scanned,
-- from where the last scan ended.
local WINDOW = 128

-- Create the algorithm for a list of peers. `previous` is the instance that this one replaces, or nil.
-- options.load(peer) returns the number of requests in flight to a peer, and options.random is math.random.
function _M.new(peers, previous, options)
    local self = {
        peers = peers, load = options.load,
        weighted = false, -- whether the peers' weights differ
        balances = {}, -- each peer's accumulated weight in the round robin, by address
        scores = {}, -- a scratch list for pick_weighted()
    }
    local previous_balances = previous and previous.balances or {}
    for _, peer in ipairs(peers) do
        self.weighted = self.weighted or peer.weight ~= peers[1].weight
        self.balances[peer.address] = previous_balances[peer.address] or 0
    end
    self.random_picker = weighted_random.new(peers, nil, options)
    -- The next scan begins after this index. It starts at random, so that the workers do not all begin with the same peer.
    self.last = options.random(#peers) - 1
    return setmetatable(self, mt)
end

--- Return a peer's requests in flight divided by its weight, or nil if the peer may not be picked.
-- peer.share is only set during slow start, and is the fraction of its normal traffic that the peer should get.
local function load_score(self, peer, ctx)
    if not eligible(peer, ctx) then -- it is ejected, down or at its limit, or has already failed this request
        return nil
    end
    local load = self.load(peer)
    if peer.share then
        -- Count the new request, too. Otherwise an idle peer in slow start would always win.
        -- Subtract it again after scaling, as the other peers do not count it. An idle peer with a share of 0.25 thus has a load of 3.
        load = (load + 1) / peer.share - 1
        self.saw_slow_start = true -- tells pick() to make its random draw for peers in slow start
    end
    return load / peer.weight
end

-- Scan the next `width` peers, which all have the same weight, and return the first one with the lowest score.
local function pick_unweighted(self, ctx, width)
    local peers, n, index = self.peers, #self.peers, self.last
    local best, min_score, best_index
    for _ = 1, width do
        index = index % n + 1 -- the next peer; after peer n comes peer 1
        local score = load_score(self, peers[index], ctx)
        if score and (not min_score or score < min_score) then
            best, min_score, best_index = peers[index], score, index
        end
    end
    if best then
        if width == n then
            self.last = best_index -- All peers were scanned. Continue after the winner, so that tied peers take turns.
        else
            self.last = index -- Continue after the window.
        end
    end
    return best
end

-- Scan the next `width` peers. Among those with the lowest score, choose by smooth weighted round robin.
local function pick_weighted(self, ctx, width)
    local peers, scores = self.peers, self.scores
    local n = #peers
    local from = self.last -- The window begins after this index, and wraps around.
    -- First pass: compute the scores, and find the lowest.
    local min_score
    for i = 1, width do
        local peer = peers[(from + i - 1) % n + 1] -- the i-th peer of the window
        local score = load_score(self, peer, ctx) or false -- nil would leave a hole in the list
        scores[i] = score
        if score and (not min_score or score < min_score) then
            min_score = score
        end
    end
    -- Second pass: each peer with that score adds its weight to its balance. The highest balance wins, and pays the sum of the weights.
    local balances = self.balances
    local total = 0
    local best
    for i = 1, width do
        if min_score and scores[i] == min_score then
            local peer = peers[(from + i - 1) % n + 1]
            total = total + peer.weight
            balances[peer.address] = balances[peer.address] + peer.weight
            if not best or balances[peer.address] > balances[best.address] then
                best = peer
            end
        end
    end
    if best then
        balances[best.address] = balances[best.address] - total
        if width < n then -- the window only moves if it does not cover all peers
            self.last = from + width
        end
    end
    return best
end

local function scan(self, ctx, width)
    if self.weighted then
        return pick_weighted(self, ctx, width)
    end
    return pick_unweighted(self, ctx, width)
end

--- Return the peer for a request, or nil if none is eligible. `ctx` is the request's state, such as the addresses that it has tried.
function _M:pick(ctx)
    local n = #self.peers
    self.saw_slow_start = false
    local best
    if n > WINDOW then
        best = scan(self, ctx, WINDOW)
    end
    -- If there are few peers, or no peer in the window is available, scan all peers.
    if not best then
        best = scan(self, ctx, n)
    end
    if self.saw_slow_start then
        -- Under light load a peer in slow start never wins, so it gets its share by a random draw.
        local drawn = self.random_picker:pick(ctx)
        if drawn and drawn.share and self.load(drawn) == 0 then
            return drawn
        end
    end
    return best
end

return _M

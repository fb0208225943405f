--- Picks the peer with the fewest requests in flight for its weight. Equal peers take turns as in
-- round_robin, so that the first peer does not serve a quiet upstream alone.
local eligible = require "headgate.upstream.algorithm.eligible"
local weighted_random = require "headgate.upstream.algorithm.random"

local _M = {}
local mt = { __index = _M }

-- Scanning 10,000 peers would dominate the cost of a request. So at most this many are scanned,
-- from where the last scan ended.
local WINDOW = 128

function _M.new(peers, previous, options)
    local self = { peers = peers, load = options.load, turn = {}, values = {}, weighted = false }
    local known = previous and previous.turn or {}
    for _, p in ipairs(peers) do
        self.weighted = self.weighted or p.weight ~= peers[1].weight
        self.turn[p.address] = known[p.address] or 0
    end
    self.draws = weighted_random.new(peers, nil, options)
    self.last = options.random(#peers) - 1
    return setmetatable(self, mt)
end

--- Requests in flight for what the peer can take; nil when it may not be picked.
local function value(self, peer, ctx)
    if not eligible(peer, ctx) then
        return nil
    end
    local load = self.load(peer)
    if peer.share then
        -- Count the new request, too. Otherwise an idle peer in slow start would always win.
        load = (load + 1) / peer.share - 1
        self.saw_slow_start = true
    end
    return load / peer.weight
end

local function pick_equal(self, ctx, width)
    local peers, n, at = self.peers, #self.peers, self.last
    local best, least, found
    for _ = 1, width do
        at = at % n + 1
        local v = value(self, peers[at], ctx)
        if v and not (least and v >= least) then
            best, least, found = peers[at], v, at
        end
    end
    if best then
        -- With few peers, the next scan begins after the picked one; with many, after the window.
        self.last = width == n and found or at
    end
    return best
end

local function pick_weighted(self, ctx, width)
    local peers, n, from, values = self.peers, #self.peers, self.last, self.values
    local least
    for i = 1, width do
        local v = value(self, peers[(from + i - 1) % n + 1], ctx) or false
        values[i] = v
        if v and not (least and v >= least) then
            least = v
        end
    end
    local turn, total, best = self.turn, 0, nil
    for i = 1, width do
        if least and values[i] == least then
            local p = peers[(from + i - 1) % n + 1]
            total = total + p.weight
            turn[p.address] = turn[p.address] + p.weight
            if not best or turn[p.address] > turn[best.address] then
                best = p
            end
        end
    end
    if best then
        turn[best.address] = turn[best.address] - total
        self.last = width == n and from or from + width
    end
    return best
end

local function look(self, ctx, width)
    if self.weighted then
        return pick_weighted(self, ctx, width)
    end
    return pick_equal(self, ctx, width)
end

function _M:pick(ctx)
    local n = #self.peers
    self.saw_slow_start = false
    -- All peers in the window may be blocked.
    local best = n > WINDOW and look(self, ctx, WINDOW) or look(self, ctx, n)
    if self.saw_slow_start then
        -- Under light load a peer in slow start never wins, so it gets its share by a random draw.
        local drawn = self.draws:pick(ctx)
        if drawn and drawn.share and self.load(drawn) == 0 then
            return drawn
        end
    end
    return best
end

return _M

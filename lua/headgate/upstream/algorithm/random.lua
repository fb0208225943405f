--- Weighted random. It keeps no state, so any number of proxies share the peers evenly. p2c and
-- ewma build on it, and chash uses it for requests without a key.
local eligible = require "headgate.upstream.algorithm.eligible"

local floor = math.floor

local _M = {}
local mt = { __index = _M }

-- After this many draws of unavailable peers, the eligible ones are counted.
local DRAWS = 4
-- The least share of a peer in slow start, so that a draw among only such peers has a winner.
local LEAST = 0.001

function _M.new(peers, _, options)
    local self = { peers = peers, count = #peers, random = options.random }
    local weighted, sum, sums = false, 0, {}
    for i, p in ipairs(peers) do
        weighted = weighted or p.weight ~= peers[1].weight
        sum = sum + p.weight
        sums[i] = sum
    end
    self.sums = weighted and sums or nil
    return setmetatable(self, mt)
end

--- The first peer whose sum of weights is above a ticket.
local function find(sums, ticket)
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

local function chance(peer)
    local share = peer.share
    if not share then
        return peer.weight
    end
    return peer.weight * (share > LEAST and share or LEAST)
end

--- Draw among the eligible peers alone, after looking at all.
local function draw_exactly(self, ctx, except)
    local peers, total = self.peers, 0
    for i = 1, self.count do
        local p = peers[i]
        if p ~= except and eligible(p, ctx) then
            total = total + chance(p)
        end
    end
    local ticket, last = self.random() * total, nil
    for i = 1, self.count do
        local p = peers[i]
        if p ~= except and eligible(p, ctx) then
            last = p
            ticket = ticket - chance(p)
            if ticket < 0 then
                return p
            end
        end
    end
    return last
end

--- Draw a peer: each has a chance by its weight, and by its share while it is in slow start.
-- @tparam table|nil except a peer that is not drawn
-- @treturn table|nil peer; nil when there is no eligible one
function _M:pick(ctx, except)
    local peers, sums, random = self.peers, self.sums, self.random
    for _ = 1, DRAWS do
        local at = sums and find(sums, random() * sums[self.count]) or random(self.count)
        local p = peers[at]
        local share = p.share
        if p ~= except and eligible(p, ctx) and (not share or random() < share) then
            return p
        end
    end
    return draw_exactly(self, ctx, except)
end

--- Draw the second candidate of p2c and ewma. A peer in slow start is idle and would win most
-- comparisons, so it may challenge the first candidate only as often as its share says.
-- @treturn table|nil
function _M:challenger(ctx, first)
    local second = self:pick(ctx, first)
    if second and second.share and self.random() * (first.share or 1) >= second.share then
        return nil
    end
    return second
end

return _M

--- Smooth weighted round robin, as in nginx: with weights 5, 1, 1 the picks are a a b a c a a. Each
-- peer's balance is kept by its address, so it survives a change of the peers.
local eligible = require "headgate.upstream.algorithm.eligible"
local weighted_random = require "headgate.upstream.algorithm.random"

local _M = {}
local mt = { __index = _M }

-- Smooth round robin scans all peers for each request. Larger weighted upstreams are drawn by
-- weight.
local MAX_WEIGHTED = 256
-- Defaults, so that the usual balancer without weights needs no such fields.
_M.random, _M.weighted = math.random, false

--- Find where the round continues in a new list: after the last picked peer or, if that is gone,
-- after the nearest remaining one before it. Peers keep their order.
local function position(peers, previous)
    local at = {}
    for i, p in ipairs(peers) do
        at[p.address] = i
    end
    for i = previous.last, 1, -1 do
        local found = at[previous.peers[i].address]
        if found then
            return found
        end
    end
    return 0
end

--- Each worker begins at a random peer, so that they do not all start with the first.
function _M.new(peers, previous, options)
    local weighted, total = false, 0
    for _, p in ipairs(peers) do
        weighted, total = weighted or p.weight ~= peers[1].weight, total + p.weight
    end
    local self = {
        peers = peers,
        last = previous and position(peers, previous) or options.random(#peers) - 1,
    }
    if options.random ~= _M.random then
        self.random = options.random
    end
    if weighted then
        local known = previous and previous.current or {}
        -- Scale the balances: if the total weight falls from 100 to 10, a debt of 50 becomes 5.
        local scale = previous and previous.total and total / previous.total or 0
        self.weighted, self.total, self.current = true, total, {}
        for _, p in ipairs(peers) do
            self.current[p.address] = (known[p.address] or 0) * scale
        end
    end
    if weighted and #peers > MAX_WEIGHTED then
        self.draws = weighted_random.new(peers, nil, options)
    end
    return setmetatable(self, mt)
end

--- @tparam boolean all take peers in slow start for every request
local function pick_equal(self, ctx, all)
    local peers, n, random = self.peers, #self.peers, self.random
    local at = self.last
    for _ = 1, n do
        at = at % n + 1
        local p = peers[at]
        local share = p.share
        if eligible(p, ctx) and (all or not share or random() < share) then
            self.last = at
            return p
        end
    end
end

local function pick_weighted(self, ctx)
    local peers, current, total, best = self.peers, self.current, 0, nil
    for i = 1, #peers do
        local p = peers[i]
        if eligible(p, ctx) then
            local address, weight = p.address, p.weight * (p.share or 1)
            total = total + weight
            current[address] = current[address] + weight
            if not best or current[address] > current[best.address] then
                best = p
            end
        end
    end
    if best then
        current[best.address] = current[best.address] - total
    end
    return best
end

function _M:pick(ctx)
    if self.draws then
        return self.draws:pick(ctx)
    end
    if self.weighted then
        return pick_weighted(self, ctx)
    end
    return pick_equal(self, ctx, false) or pick_equal(self, ctx, true)
end

return _M

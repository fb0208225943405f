--- The load-balancing algorithm "p2c" (power of two choices). It draws two random peers (endpoints) by weight, and picks the one
-- with fewer requests in flight relative to its weight. It balances almost as evenly as least_conn, but in constant time,
-- and independent proxies do not all rush to the same idle peer.
local weighted_random = require "headgate.upstream.algorithm.random"

local _M = {}
local mt = { __index = _M }

-- Create the algorithm for a list of peers. options.load(peer) returns the number of requests in flight to a peer.
-- The second parameter of every algorithm's `new` is the instance that it replaces. Neither p2c nor weighted_random needs it.
function _M.new(peers, _, options)
    return setmetatable({
        peers = peers, random_picker = weighted_random.new(peers, nil, options), load = options.load,
    }, mt)
end

-- Return a peer, or nil if none is available. ctx says which peers the request may use.
function _M:pick(ctx)
    local random_picker, load = self.random_picker, self.load
    local first = random_picker:pick(ctx)
    local second = first and random_picker:challenger(ctx, first) -- another random peer, or nil
    if not second then
        return first
    end
    -- Pick the second peer if load(second) / second.weight < load(first) / first.weight. The test below is that comparison multiplied by
    -- both weights, which avoids the divisions. While a new peer is ramping up (slow start), only the fraction `share` of its weight
    -- counts.
    if load(second) * first.weight * (first.share or 1) < load(first) * second.weight * (second.share or 1) then
        return second
    end
    return first
end

return _M

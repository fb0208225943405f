--- Power of two choices: draws two peers by weight, and picks the one with fewer requests in flight
-- for its weight. It is almost as even as least_conn and has a constant cost. Independent proxies
-- do not all rush to the same idle peer.
local weighted_random = require "headgate.upstream.algorithm.random"

local _M = {}
local mt = { __index = _M }

function _M.new(peers, _, options)
    return setmetatable({
        peers = peers, draws = weighted_random.new(peers, nil, options), load = options.load,
    }, mt)
end

function _M:pick(ctx)
    local draws, load = self.draws, self.load
    local a = draws:pick(ctx)
    local b = a and draws:challenger(ctx, a)
    if not b then
        return a
    end
    if load(b) * a.weight * (a.share or 1) < load(a) * b.weight * (b.share or 1) then
        return b
    end
    return a
end

return _M

--- Splits traffic by weight: among the backends of a route, or the variants of a route rule.
local _M = {}

--- Make the running sums of weights.
-- @tparam table|nil weights nil: each of the n shares has the weight 1
function _M.bounds(n, weights)
    local bounds = {}
    for i = 1, n do
        bounds[i] = (bounds[i - 1] or 0) + (weights and weights[i] or 1)
    end
    return bounds
end

--- Draw one of the shares.
-- @tparam function random as math.random
function _M.pick(shares, bounds, random)
    local n = random() * bounds[#bounds]
    if n < bounds[1] then -- two shares need no loop, which LuaJIT would fail to compile
        return shares[1]
    end
    for i = 2, #shares - 1 do
        if n < bounds[i] then
            return shares[i]
        end
    end
    return shares[#shares]
end

return _M

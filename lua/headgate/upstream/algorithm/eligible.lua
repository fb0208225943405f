--- Reports whether a load-balancing algorithm may pick a peer (endpoint) for the current request.
-- @tparam table peer its `address`, and `blocked`, which is true if it is ejected, down or at its concurrency limit
-- @tparam table ctx
--   tried  the set of addresses that have already failed this request, or nil
--   any    true allows blocked peers, as a last resort
-- @treturn boolean
return function(peer, ctx)
    if peer.blocked and not ctx.any then
        return false
    end
    local tried = ctx.tried
    return not (tried and tried[peer.address])
end

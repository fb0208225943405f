--- Reports whether a load-balancing algorithm may pick a peer (endpoint) for the current request.
-- @tparam table peer
--   address  the peer's IP address and port
--   blocked  true if the peer is down, is at its concurrency limit, or was ejected because of failed requests
-- @tparam table ctx the state of the current request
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

--- Reports whether a sticky session may go to the peer (endpoint) that it is bound to.
-- A peer is "blocked" while it is ejected, down or at its concurrency limit, and then normally gets no requests.
-- The exception is a PAUSED peer, which has only recently stopped responding to probes, for example during a garbage collection.
-- It keeps its existing sessions, unless it is also down or at its concurrency limit (`full`).
local PAUSED = require("headgate.upstream.ejections").PAUSED

-- @tparam table peer
-- @tparam table|nil tried the set of addresses that have failed this request
-- @treturn boolean
return function(peer, tried)
    if tried and tried[peer.address] then
        return false
    end
    if not peer.blocked then
        return true
    end
    -- peer.silence is the stage of a peer that was ejected for not responding to probes: first PAUSED, and later HUNG.
    return peer.silence == PAUSED and not peer.down and not peer.full
end

--- Reports whether a sticky session may go to the peer (endpoint) that it is bound to.
-- A peer is "blocked" while it is ejected, down or at its concurrency limit. A blocked peer normally gets no requests.
--
-- There is one exception. A peer that stops responding to probes is ejected, and peer.silence is then PAUSED at first, and HUNG later.
-- A PAUSED peer may just be running a garbage collection. So it keeps its existing sessions, unless it is also down or at its
-- concurrency limit (`full`).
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
    return peer.silence == PAUSED and not peer.down and not peer.full
end

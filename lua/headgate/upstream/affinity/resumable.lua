--- May a sticky session go to the peer that it is bound to? This allows more than eligible.lua: a
-- peer that has only paused gets no new sessions, but keeps those that it has.
local PAUSED = require("headgate.upstream.ejections").PAUSED

-- @tparam table peer
-- @tparam table|nil tried the set of addresses that have failed this request
-- @treturn boolean
return function(peer, tried)
    if tried and tried[peer.address] then
        return false
    end
    return not peer.blocked or peer.silence == PAUSED and not peer.down and not peer.full
end

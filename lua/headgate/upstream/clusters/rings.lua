--- Gives the hash ring of one cluster's peers, and builds it at its first use. The ring equals that
-- of an upstream with only this cluster, so adding or removing other clusters moves no session.
local ring = require "headgate.upstream.affinity.ring"

--- @tparam table cluster with at least one peer
-- @tparam function crc32
-- @tparam boolean|nil ketama true for the ring of ingress-nginx, which knows no draining peers
return function(cluster, crc32, ketama)
    local name = ketama and "ketama" or "own"
    cluster.rings = cluster.rings or {}
    if not cluster.rings[name] then
        local earlier = cluster.earlier_rings and cluster.earlier_rings[name]
        local draining = ketama and #cluster.ready > 0 and {} or cluster.draining
        cluster.rings[name] = ring.new(cluster.ready, draining, earlier, crc32, ketama)
    end
    return cluster.rings[name]
end

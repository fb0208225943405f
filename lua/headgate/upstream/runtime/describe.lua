--- Adds the reporting methods to an upstream's runtime state (upstream/runtime.lua). They describe the health and load of the upstream and
-- its peers (endpoints), for GET /v1/peers on the proxy's control socket.
local base = require "headgate.upstream.runtime"

local ceil, ipairs, max = math.ceil, ipairs, math.max

local runtime = base.class
local key_of = base.key_of

--- In the result, ejectedMs is the remaining time of an ejection. share is the fraction of its normal traffic that the peer gets during
-- slow start, and 1 afterwards. ewmaMs is its average response time, if the algorithm measures that.
function runtime:describe_peer(peer, draining)
    local registry = self.registry
    local ejections, failures = registry.ejections:history(key_of(self, peer))
    local seconds_left = peer.ejected_until and max(0, peer.ejected_until - registry.now()) or 0
    local average_ms
    if self.observer and self.observer.average then
        average_ms = self.observer:average(peer) * 1000
    end
    return {
        address = peer.address, weight = peer.weight, draining = draining, down = peer.down,
        cluster = peer.cluster and peer.cluster.name,
        ejectedMs = ceil(seconds_left * 1000), ejections = ejections, failures = failures,
        inFlight = self.counts_per_peer and registry.load(peer) or nil, share = peer.share or 1,
        ewmaMs = average_ms,
    }
end

function runtime:describe_clusters()
    if not self.clusters then
        return nil
    end
    local function effective_weight(cluster)
        -- A standby cluster that has taken over may have weight 0, which counts as 1.
        if cluster.serving and cluster.size > 0 then
            return max(cluster.weight, 1)
        end
        return 0
    end
    local list, total = {}, 0
    for _, cluster in ipairs(self.clusters) do
        total = total + effective_weight(cluster)
    end
    for i, cluster in ipairs(self.clusters) do
        list[i] = {
            name = cluster.name, weight = cluster.weight, standby = cluster.standby,
            endpoints = cluster.size, percent = 100 * effective_weight(cluster) / max(total, 1),
        }
    end
    return list
end

function runtime:describe()
    self:sync_health()
    local down, ejected = 0, 0
    local in_flight -- stays nil if the requests are not counted
    for _, peers in ipairs({ self.ready, self.draining }) do
        for _, peer in ipairs(peers) do
            down = down + (peer.down and 1 or 0)
            ejected = ejected + (peer.ejected_until and 1 or 0)
            if self.counts_per_peer then
                in_flight = (in_flight or 0) + self.registry.load(peer)
            end
        end
    end
    return {
        upstream = self.id, peers = #self.ready + #self.draining, down = down, ejected = ejected,
        inFlight = in_flight, panic = self.panic, queued = self.admission:waiting(),
        hasQueue = self.admission.queue_size > 0 or nil,
    }
end

return runtime

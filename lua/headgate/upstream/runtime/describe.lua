--- Describes the runtime state of an upstream and its peers, for GET /v1/peers.
local base = require "headgate.upstream.runtime"

local ceil, ipairs, max = math.ceil, ipairs, math.max

local runtime = base.class
local key_of = base.key_of

--- @treturn table of a peer, for GET /v1/peers
function runtime:describe_peer(p, draining)
    local registry = self.registry
    local times, failures = registry.ejections:history(key_of(self, p))
    local left = p.until_when and max(0, p.until_when - registry.now()) or 0
    return {
        address = p.address, weight = p.weight, draining = draining, down = p.down,
        cluster = p.cluster and p.cluster.name,
        ejectedMs = ceil(left * 1000), ejections = times, failures = failures,
        inFlight = self.tracked and registry.load(p) or nil, share = p.share or 1,
        ewmaMs = self.observer and self.observer.average
            and self.observer:average(p) * 1000 or nil,
    }
end

--- @treturn table|nil the clusters with their present part of the requests, for GET /v1/peers
function runtime:describe_clusters()
    if not self.clusters then
        return nil
    end
    local function part(cluster)
        return cluster.serving and cluster.size > 0 and max(cluster.weight, 1) or 0
    end
    local list, total = {}, 0
    for _, cluster in ipairs(self.clusters) do
        total = total + part(cluster)
    end
    for i, cluster in ipairs(self.clusters) do
        list[i] = {
            name = cluster.name, weight = cluster.weight, standby = cluster.standby,
            endpoints = cluster.size, percent = 100 * part(cluster) / max(total, 1),
        }
    end
    return list
end

--- @treturn table of the upstream, for GET /v1/peers
function runtime:describe()
    self:look()
    local down, ejected, in_flight = 0, 0, nil
    for _, peers in ipairs({ self.ready, self.draining }) do
        for _, p in ipairs(peers) do
            down = down + (p.down and 1 or 0)
            ejected = ejected + (p.until_when and 1 or 0)
            if self.tracked then
                in_flight = (in_flight or 0) + self.registry.load(p)
            end
        end
    end
    return {
        upstream = self.id, peers = #self.ready + #self.draining, down = down, ejected = ejected,
        inFlight = in_flight, panic = self.panic, queued = self.admission:waiting(),
    }
end

return runtime

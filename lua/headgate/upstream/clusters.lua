--- Balances an upstream whose peers (endpoints) are in several Kubernetes clusters (model.Clusters). For each request, it first
-- chooses a cluster, and then one of that cluster's peers by the upstream's algorithm. A cluster with weight 0 is not "in use":
-- it only gets existing sticky sessions, and test requests, which select a cluster with the header Headgate-Cluster.
--
-- The balancer phase does not know about clusters. attach() replaces the algorithm and the affinity
-- of such an upstream, so all other upstreams pay nothing for this feature.
--
-- A cluster (runtime/clusters.lua) has a `name`, the flag `in_use`, its lists of `ready` and `draining` peers, and `size`, which
-- is the number of its peers. Each peer refers to its cluster as peer.cluster.
local address_list = require "headgate.http.address_list"
local choice = require "headgate.upstream.clusters.choice"
local sticky = require "headgate.upstream.clusters.sticky"

local _M = {}
local mt = { __index = _M }

-- An empty cluster, which is used when the header Headgate-Cluster names a cluster that the upstream does not have.
local UNKNOWN_CLUSTER = { size = 0 }

--- The cluster that the current request selects with the header Headgate-Cluster.
-- @treturn table|nil nil if the request has no such header, or its client may not use it
function _M:requested_test_cluster()
    -- test_clients is the allow-list of client IPs that may use the header. Without such a list, the header is ignored.
    local name = self.test_clients and self.get("http_headgate_cluster")
    if name and address_list.admits(self.test_clients, self.get("binary_remote_addr")) then
        return self.by_name[name] or UNKNOWN_CLUSTER
    end
    return nil
end

-- Count a request in the statistics of its peer's cluster. in_session is true if the request belongs to a sticky session.
local function record_request(self, peer, in_session)
    local cluster = peer.cluster
    self.activity:record(cluster.name, in_session)
    if in_session and not cluster.in_use then
        -- The session stays in a cluster with weight 0, which reachable_peers() needs to know. That is recorded for this
        -- request in ngx.ctx. Reading ngx.ctx is slow, so kept_any_session says whether any request has had such a session yet.
        self.kept_any_session = true
        self.ngx.ctx.headgate_kept_session = true
    end
end

--- Pick the peer for a client's request. This is the interface of an affinity (affinity.lua). ctx holds the constraints of the choice,
-- such as the peers that were already tried. pick_by_algorithm serves clients without a session.
function _M:pick(upstream, ctx, pick_by_algorithm)
    local test_cluster = self:requested_test_cluster()
    if test_cluster and test_cluster.size == 0 then
        return nil
    end
    -- ctx.cluster restricts the choice to one cluster. It is reset afterwards, because all requests share the ctx table.
    ctx.cluster = test_cluster or false
    local peer = self.sticky:pick(upstream, ctx, pick_by_algorithm)
    ctx.cluster = false
    if peer then
        record_request(self, peer, self.has_sessions and not test_cluster)
    end
    return peer
end

--- Report whether a request may go to the peer that its route's session names (policy/tries.lua). If so, record the request.
function _M:resume_session(peer)
    local test_cluster = self:requested_test_cluster()
    if test_cluster and test_cluster ~= peer.cluster then
        return false
    end
    record_request(self, peer, not test_cluster)
    return true
end

--- Return how many peers the current request can try. Peers in a cluster with weight 0 count only for a test request or a sticky
-- session. Otherwise, for example, a canary whose only pods are in a new cluster would look available and get requests.
local function reachable_peers(self)
    if self.ngx.get_phase() == "timer" then -- a timer has no request, and therefore no header and no session
        return self.peers_in_use
    end
    local test_cluster = self:requested_test_cluster()
    if test_cluster then
        -- The header never lowers the count. It must not make an authentication server look absent.
        return math.max(self.peers_in_use, test_cluster.size)
    end
    -- A session in a cluster with weight 0 can reach one more peer: its own.
    local has_kept_session = self.kept_any_session and self.ngx.ctx.headgate_kept_session
    return self.peers_in_use + (has_kept_session and 1 or 0)
end

-- Make upstream.count, the number of its peers, a computed field, because its value depends on the current request.
local function count_for_each_request(self, upstream)
    local defaults = getmetatable(upstream).__index
    upstream.count = nil
    setmetatable(upstream, {
        __index = function(_, field)
            return field == "count" and reachable_peers(self) or defaults[field]
        end,
    })
end

--- Set up multi-cluster balancing for an upstream, by setting its fields clusters, ready and affinity.
-- @tparam table upstream built by balancer.builder(); its runtime must have clusters
-- @tparam table config the upstream as the daemon pushed it
-- @tparam table|nil previous the previous version of the upstream
-- @tparam function new_algorithm function(peers, previous algorithm); returns nil if there are no peers
-- @tparam table deps the same dependencies as for balancer.builder()
function _M.attach(upstream, config, previous, new_algorithm, deps)
    local previous_state = previous and previous.clusters or {}
    local test_clients = config.clusters.testClients
    local self = setmetatable({
        get = deps.get, ngx = deps.ngx, activity = deps.activity, by_name = {}, peers_in_use = 0,
        test_clients = test_clients and address_list.build(test_clients),
        has_sessions = (config.cookie or config.clientIP) ~= nil,
        kept_any_session = previous_state.kept_any_session,
    }, mt)
    -- Each cluster has its own instances of the algorithm. They inherit their state, unless the kind of algorithm has changed.
    local same_algorithm = previous and previous.kind == upstream.kind
    local previous_clusters = same_algorithm and previous_state.by_name or {}
    for _, cluster in ipairs(upstream.runtime.clusters) do
        local old = previous_clusters[cluster.name] or {}
        cluster.ready_algorithm = new_algorithm(cluster.ready, old.ready_algorithm)
        cluster.draining_algorithm = new_algorithm(cluster.draining, old.draining_algorithm)
        -- Hash rings for sticky sessions are built on demand. Pass on the latest ones, so that their points can be reused.
        cluster.earlier_rings = old.rings or old.earlier_rings
        old.earlier_rings = nil -- old rings refer to older clusters through their peers, and would keep them all in memory
        self.by_name[cluster.name] = cluster
        if cluster.in_use then
            self.peers_in_use = self.peers_in_use + cluster.size
        end
    end
    -- `choice` chooses the cluster and the peer for a new client. `sticky` first checks whether the client has a session.
    self.choice = choice.new(upstream, previous_state.choice, deps)
    self.sticky = sticky.new(config, upstream, self.choice, previous_state.sticky, deps)
    self.jar = self.sticky.jar -- the canary filter reads the sticky cookie through upstream.affinity.jar

    -- Failures of test requests must not eject peers.
    upstream.runtime.is_test = function() return self:requested_test_cluster() ~= nil end
    upstream.clusters = self
    upstream.affinity = self
    upstream.ready = self.choice -- `ready` is the algorithm that picks among the ready peers
    if self.peers_in_use < upstream.count then -- some peers are in clusters with weight 0
        count_for_each_request(self, upstream)
    end
end

return _M

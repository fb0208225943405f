--- Balances an upstream whose peers (endpoints) are in several Kubernetes clusters (model.Clusters). For each request, it first
-- chooses a cluster, and then one of that cluster's peers by the upstream's algorithm.
--
-- A cluster is "unused" (in_use is false) if it has the weight 0 and is not a standby, which is a backup for the other clusters. That is
-- the case before or after a migration, for example. An unused cluster gets only two kinds of requests: those of its existing sticky
-- sessions, and "test requests", which select a cluster with the header Headgate-Cluster.
--
-- The balancer phase does not know about clusters. It only calls an upstream's algorithm, which picks a peer for a new client, and its
-- affinity, which keeps a client on the same peer. attach() replaces both with versions that choose a cluster first. So upstreams with a
-- single cluster pay nothing for this feature.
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
        -- This request may use its session's peer, although the cluster is unused. reachable_peer_count() below must count that peer, so
        -- flag the request in ngx.ctx. Reading ngx.ctx is slow, so also flag the upstream (self). That function then reads ngx.ctx only for
        -- upstreams that have had such a request.
        self.saw_session_in_unused_cluster = true
        self.ngx.ctx.headgate_session_in_unused_cluster = true
    end
end

--- Pick the peer for a client's request. The balancer calls this method as the upstream's affinity (affinity.lua). ctx holds the
-- constraints of the choice, such as the peers that were already tried. pick_by_algorithm picks for a client without a session.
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
        local in_session = self.has_sessions and not test_cluster
        record_request(self, peer, in_session)
    end
    return peer
end

--- Report whether a request may go to the peer of its session, and record the request if so. Only a test request for another cluster may
-- not. policy/tries.lua calls this instead of pick() on a route with session persistence, where the client's token already names the peer.
function _M:resume_session(peer)
    local test_cluster = self:requested_test_cluster()
    if test_cluster and test_cluster ~= peer.cluster then
        return false
    end
    local in_session = not test_cluster
    record_request(self, peer, in_session)
    return true
end

--- Return how many peers the current request can try. Other modules take a count of 0 to mean that the upstream is unavailable, so the
-- peers in unused clusters must be left out. Suppose that all pods of a canary are in an unused cluster. If they counted, the canary would
-- look available, and would get requests that no peer may serve. Only test requests and sticky sessions can reach such peers, so only for
-- them can the count be higher than peers_in_use, the number of peers in all other clusters.
local function reachable_peer_count(self)
    if self.ngx.get_phase() == "timer" then -- a timer has no request, and therefore no header and no session
        return self.peers_in_use
    end
    local test_cluster = self:requested_test_cluster()
    if test_cluster then
        -- Do not return just test_cluster.size, which may be 0. Suppose that this upstream is an authentication server without pods in the
        -- tested cluster. It must still look available, because the test request has to be authenticated like any other.
        return math.max(self.peers_in_use, test_cluster.size)
    end
    -- A session in an unused cluster can reach one more peer: its own.
    local has_session_in_unused_cluster = self.saw_session_in_unused_cluster and self.ngx.ctx.headgate_session_in_unused_cluster
    return self.peers_in_use + (has_session_in_unused_cluster and 1 or 0)
end

-- Make upstream.count, the number of its peers, a computed field, because its value depends on the current request.
local function make_count_depend_on_request(self, upstream)
    local defaults = getmetatable(upstream).__index
    upstream.count = nil
    setmetatable(upstream, {
        __index = function(_, field)
            return field == "count" and reachable_peer_count(self) or defaults[field]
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
        saw_session_in_unused_cluster = previous_state.saw_session_in_unused_cluster,
    }, mt)
    -- Each cluster has its own instances of the algorithm. They inherit their state, unless the kind of algorithm has changed.
    local same_algorithm = previous and previous.kind == upstream.kind
    local previous_clusters = same_algorithm and previous_state.by_name or {}
    for _, cluster in ipairs(upstream.runtime.clusters) do
        local old = previous_clusters[cluster.name] or {}
        cluster.ready_algorithm = new_algorithm(cluster.ready, old.ready_algorithm)
        cluster.draining_algorithm = new_algorithm(cluster.draining, old.draining_algorithm)
        -- Hash rings for sticky sessions are built on first use, and faster from an earlier ring. Pass on the old cluster's rings,
        -- or, if it never built any, the rings that it had inherited.
        cluster.earlier_rings = old.rings or old.earlier_rings
        -- Keep old versions from piling up in memory. The inherited rings refer to their peers, and these to the cluster `old`. If `old`
        -- kept its own inherited rings, they would lead to the version before it, and so on.
        old.earlier_rings = nil
        self.by_name[cluster.name] = cluster
        if cluster.in_use then
            self.peers_in_use = self.peers_in_use + cluster.size
        end
    end
    -- `choice` chooses the cluster and the peer for a new client. `sticky` first checks whether the client has a session.
    self.choice = choice.new(upstream, previous_state.choice, deps)
    self.sticky = sticky.new(config, upstream, self.choice, previous_state.sticky, deps)
    self.jar = self.sticky.jar -- reads and writes the sticky cookie; the canary filter uses it as upstream.affinity.jar

    -- The runtime, which ejects failing peers, calls is_test() so that it can ignore the failures of test requests.
    upstream.runtime.is_test = function() return self:requested_test_cluster() ~= nil end
    -- The balancer finds this object in two roles: as the upstream's clusters, and as its affinity, whose pick() it calls.
    upstream.clusters = self
    upstream.affinity = self
    upstream.ready = self.choice -- `ready` is the algorithm that picks among the ready peers
    if self.peers_in_use < upstream.count then -- some peers are in unused clusters
        make_count_depend_on_request(self, upstream)
    end
end

return _M

--- Balances an upstream whose peers are in several clusters (model.Clusters). A request first gets
-- a cluster, and then one of that cluster's peers by the upstream's algorithm.
--
-- The balancer phase does not know about clusters. attach() replaces the algorithm and the affinity
-- of such an upstream, so all other upstreams pay nothing for this feature.
local address_list = require "headgate.http.address_list"
local choice = require "headgate.upstream.clusters.choice"
local sticky = require "headgate.upstream.clusters.sticky"

local _M = {}
local mt = { __index = _M }

-- Stands for a name in the test header that is not one of the upstream's clusters.
local UNKNOWN = { size = 0 }

--- The cluster that the current request selects with the header Headgate-Cluster.
-- @treturn table|nil nil if the request has no such header, or its client may not use it
function _M:tested()
    local name = self.test_clients and self.get("http_headgate_cluster")
    if name and address_list.admits(self.test_clients, self.get("binary_remote_addr")) then
        return self.by_name[name] or UNKNOWN
    end
    return nil
end

local function record(self, peer, in_session)
    local cluster = peer.cluster
    self.activity:record(cluster.name, in_session)
    if in_session and not cluster.in_use then
        self.kept_any_session = true
        self.ngx.ctx.headgate_kept_session = true
    end
end

--- Pick the peer for a client's request. This is the interface of an affinity (affinity.lua).
function _M:pick(upstream, ctx, pick)
    local tested = self:tested()
    if tested and tested.size == 0 then
        return nil
    end
    ctx.cluster = tested or false
    local peer = self.sticky:pick(upstream, ctx, pick)
    ctx.cluster = false
    if peer then
        record(self, peer, self.has_sessions and not tested)
    end
    return peer
end

--- May a request go to the peer of its route's session (policy/tries.lua)? If so, it is counted.
function _M:resume_session(peer)
    local tested = self:tested()
    if tested and tested ~= peer.cluster then
        return false
    end
    record(self, peer, not tested)
    return true
end

--- How many peers the current request can try. Peers at weight 0 count only for a test or a sticky
-- session. Otherwise a canary whose only pods are in a new cluster would get requests, for example.
local function reachable_peers(self)
    if self.ngx.get_phase() == "timer" then
        return self.peers_in_use
    end
    local tested = self:tested()
    if tested then
        -- The header never lowers the count. It must not make an authentication server look absent.
        return math.max(self.peers_in_use, tested.size)
    end
    local kept = self.kept_any_session and self.ngx.ctx.headgate_kept_session
    return self.peers_in_use + (kept and 1 or 0)
end

local function count_for_each_request(self, upstream)
    local defaults = getmetatable(upstream).__index
    upstream.count = nil
    setmetatable(upstream, {
        __index = function(_, field)
            return field == "count" and reachable_peers(self) or defaults[field]
        end,
    })
end

--- Give an upstream its fields clusters, ready and affinity.
-- @tparam table upstream of balancer.builder(), whose runtime has clusters
-- @tparam table decoded the pushed upstream
-- @tparam table|nil previous the upstream that it replaces
-- @tparam function new_algorithm function(peers, previous algorithm); gives nil without peers
-- @tparam table o the options of balancer.builder()
function _M.attach(upstream, decoded, previous, new_algorithm, o)
    local before = previous and previous.clusters or {}
    local test_clients = decoded.clusters.testClients
    local self = setmetatable({
        get = o.get, ngx = o.ngx, activity = o.activity, by_name = {}, peers_in_use = 0,
        test_clients = test_clients and address_list.build(test_clients),
        has_sessions = (decoded.cookie or decoded.clientIP) ~= nil,
        kept_any_session = before.kept_any_session,
    }, mt)
    local reusable = previous and previous.kind == upstream.kind and before.by_name or {}
    for _, cluster in ipairs(upstream.runtime.clusters) do
        local old = reusable[cluster.name] or {}
        cluster.ready_algorithm = new_algorithm(cluster.ready, old.ready_algorithm)
        cluster.draining_algorithm = new_algorithm(cluster.draining, old.draining_algorithm)
        cluster.earlier_rings = old.rings or old.earlier_rings
        old.earlier_rings = nil -- a removed peer refers to its cluster, which would form a chain
        self.by_name[cluster.name] = cluster
        self.peers_in_use = self.peers_in_use + (cluster.in_use and cluster.size or 0)
    end
    self.choice = choice.new(upstream, before.choice, o)
    self.sticky = sticky.new(decoded, upstream, self.choice, before.sticky, o)
    self.jar = self.sticky.jar -- the canary filter asks the affinity for it

    upstream.runtime.is_test = function() return self:tested() ~= nil end
    upstream.clusters = self
    upstream.affinity = self
    upstream.ready = self.choice
    if self.peers_in_use < upstream.count then
        count_for_each_request(self, upstream)
    end
end

return _M

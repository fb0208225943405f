--- For an upstream in several clusters, chooses the cluster for each try of a request. The load-balancing algorithm of that cluster then
-- picks the peer (endpoint).
--
-- Each cluster gets a rank from its health and from the request's failed tries. The clusters with the lowest rank share the traffic by
-- weight.
local bit = require "bit"
local peers_by_address = require("headgate.upstream.runtime").peers_by_address

local bxor, rshift = bit.bxor, bit.rshift
local log, max = math.log, math.max

local _M = {}
local mt = { __index = _M }

-- One failed try may be the fault of one pod. After this many, the whole cluster is assumed to be at fault, and the request
-- may go to a standby. So the last of the default three tries reaches the standby.
local MAX_FAILURES_PER_CLUSTER = 2
local UNHEALTHY_RANK = 1000 -- worse than the rank of any healthy cluster
local EXCLUDED_RANK = math.huge -- the cluster must not get this try
-- A choice by weight needs a number in [0, 1). Instead of drawing a random number, each worker adds this step (1 / golden ratio)
-- modulo 1: 0.62, 0.24, 0.85, 0.47, and so on. Such a sequence covers the interval evenly from any start. The traffic therefore
-- matches the weights after a few requests, and workers need not coordinate.
local GOLDEN_STEP = 0.6180339887498949
-- A 64-bit constant that mixes the bits of a hash: 2^64 divided by the golden ratio.
local MULTIPLIER = 0x9e3779b97f4a7c15ULL

-- To the balancer, the object that new() creates looks like a load-balancing algorithm. So it needs the optional methods of the clusters'
-- algorithm: observe() records the outcome of a try, and average() returns a peer's average response time.
local function observe(_, peer, seconds, failed)
    local algorithm = peer.cluster and peer.cluster.ready_algorithm
    if algorithm and algorithm.observe then
        algorithm:observe(peer, seconds, failed)
    end
end

local function average(_, peer)
    local algorithm = peer.cluster.ready_algorithm
    return algorithm and algorithm:average(peer) or 0
end

function _M.new(upstream, previous, deps)
    local self = {
        runtime = upstream.runtime, clusters = {},
        -- The daemon pushes no flag for NodePorts. But it sets upstream.reconnect, a short connect timeout, only for peers that are reached
        -- through a node.
        peers_are_node_ports = upstream.reconnect ~= nil,
        random = deps.random, crc32 = deps.crc32,
        last_fraction = previous and previous.last_fraction or deps.random(),
        -- These lists are parallel to `clusters`. A seed is the hash of the cluster's name, for index_by_hash(). The ranks belong to the
        -- current try, and search() overwrites them each time.
        weights = {}, seeds = {}, ranks = {},
    }
    for _, cluster in ipairs(upstream.runtime.clusters) do
        if cluster.in_use and cluster.size > 0 then
            table.insert(self.clusters, cluster)
            table.insert(self.weights, max(cluster.weight, 1)) -- a standby may have weight 0
            table.insert(self.seeds, deps.crc32(cluster.name))
        end
        local algorithm = cluster.ready_algorithm
        if algorithm and algorithm.observe then
            self.observe = observe
            self.average = algorithm.average and average
        end
    end
    return setmetatable(self, mt)
end

local function failed_tries(self, cluster, tried)
    local peer_by_address = peers_by_address(self.runtime)
    local count = 0
    for address, failed in pairs(tried) do
        if failed and peer_by_address[address] and peer_by_address[address].cluster == cluster then
            count = count + 1
        end
    end
    return count
end

function _M:has_failed_repeatedly(cluster, ctx)
    return ctx.tried and failed_tries(self, cluster, ctx.tried) >= MAX_FAILURES_PER_CLUSTER
end

--- Return a cluster's rank for the next try; lower is better. A first try goes to the serving clusters. For a retry, the rank is the number
-- of this request's failed tries in the cluster, plus a penalty for an unhealthy cluster or a standby.
local function rank_of(self, cluster, tried)
    if not tried or next(tried) == nil then
        return cluster.serving and 0 or EXCLUDED_RANK
    end
    local failures = failed_tries(self, cluster, tried)
    if not cluster.healthy then
        return UNHEALTHY_RANK + failures
    end
    if cluster.standby then
        -- An untried standby gets the rank 1.5. So it loses to a cluster that has failed once, and beats one that has failed twice.
        return failures + MAX_FAILURES_PER_CLUSTER - 0.5
    end
    return failures
end

--- Choose among the clusters of the given rank by weighted rendezvous hashing: each cluster gets a pseudo-random score for the key,
-- and the highest score wins. All edge hosts choose the same cluster, and moving 10 % of the weight moves only 10 % of the keys.
local function index_by_hash(self, rank, hash)
    local best, highest = nil, -1
    for i = 1, #self.clusters do
        if self.ranks[i] == rank then
            local mixed = (hash * 0x100000000ULL + self.seeds[i]) * MULTIPLIER
            mixed = bxor(mixed, rshift(mixed, 32)) * MULTIPLIER
            mixed = bxor(mixed, rshift(mixed, 32)) * MULTIPLIER
            -- A Lua number has 53 bits of precision, so the top 53 bits give a uniform number u in [0, 1).
            local u = tonumber(rshift(mixed, 64 - 53)) / 2 ^ 53
            -- -log(u) / weight is the time until a random event that happens `weight` times per second. Of several such events, each comes
            -- first in proportion to its weight. The score is the inverse of that time, so the highest score is the event that comes first.
            local score = self.weights[i] / -log(u)
            if score > highest then
                best, highest = i, score
            end
        end
    end
    return best
end

--- `point` lies between 0 and the sum of the weights of the clusters with this rank.
local function index_by_weight(self, rank, point)
    local found
    for i = 1, #self.clusters do
        if self.ranks[i] == rank and point >= 0 then
            found = i
            point = point - self.weights[i]
        end
    end
    return found
end

local function best_rank(self)
    local best, total_weight = EXCLUDED_RANK, 0
    for i = 1, #self.clusters do
        local rank = self.ranks[i]
        if rank < best then
            best, total_weight = rank, self.weights[i]
        elseif rank == best then
            total_weight = total_weight + self.weights[i]
        end
    end
    return best, total_weight
end

local function next_fraction(self, ctx)
    if ctx.tried then
        return self.random() -- retries must not disturb the sequence of first tries
    end
    self.last_fraction = (self.last_fraction + GOLDEN_STEP) % 1
    return self.last_fraction
end

--- @param key a text whose hash chooses among equal clusters, or nil
-- @tparam function pick_in_cluster function(cluster, ctx, key) gives a peer or nil
function _M:search(ctx, key, pick_in_cluster)
    if ctx.cluster then
        return pick_in_cluster(ctx.cluster, ctx, key)
    end
    local clusters, ranks = self.clusters, self.ranks
    for i = 1, #clusters do
        ranks[i] = rank_of(self, clusters[i], ctx.tried)
    end
    local rank, total_weight = best_rank(self)
    while rank < EXCLUDED_RANK do
        local i = key and index_by_hash(self, rank, self.crc32(key))
        if not i then
            i = index_by_weight(self, rank, next_fraction(self, ctx) * total_weight)
        end
        local peer = pick_in_cluster(clusters[i], ctx, key)
        if peer then
            return peer
        end
        ranks[i] = EXCLUDED_RANK
        rank, total_weight = best_rank(self)
    end
    return nil
end

local function pick_draining(cluster, ctx)
    return cluster.draining_algorithm and cluster.draining_algorithm:pick(ctx)
end

local function pick_ready_or_backup(cluster, ctx)
    local peer = cluster.ready_algorithm and cluster.ready_algorithm:pick(ctx)
    if peer then
        return peer
    end
    return cluster.draining_is_backup and pick_draining(cluster, ctx)
end

--- Report whether the request should go back to a healthy peer at which it has already failed, before it resorts to ejected peers.
--
-- That helps only if the peers are NodePorts, because a node may forward each new connection to a different pod.
local function should_retry_healthy_peers(self, ctx)
    -- ctx.any is true only after the balancer has found no healthy peer that is still untried.
    local has_run_out_of_healthy_peers = ctx.any and ctx.tried
    if not has_run_out_of_healthy_peers or not self.peers_are_node_ports then
        return false
    end
    -- A route that allows only one try can get here too, when it repeats a request after a dropped keepalive connection. That request must
    -- stay on the same peer, so it must not get a fresh search. balancer.lua gives ctx.tried a metatable only for such a request.
    local is_limited_to_one_try = getmetatable(ctx.tried)
    return not is_limited_to_one_try
end

function _M:pick(ctx)
    local peer
    if should_retry_healthy_peers(self, ctx) then
        peer = self:search({ key = ctx.key, cluster = ctx.cluster }, ctx.key, pick_ready_or_backup)
    end
    return peer or self:search(ctx, ctx.key, pick_ready_or_backup) or self:search(ctx, ctx.key, pick_draining)
end

return _M

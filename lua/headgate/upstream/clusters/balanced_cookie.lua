--- The sticky cookie of the mode "balanced" (affinity/balanced.lua), for an upstream in several clusters. The cookie holds a random
-- key, whose consistent hash picks a peer (endpoint). The key begins with a tag, which is a keyed hash of the cluster's name.
-- So the session stays in its cluster even if the weights change, and a client cannot forge a key for another cluster.
--
-- A key without a tag was issued when the upstream had only one cluster. It is replaced with a tagged key for the same peer.
-- Anybody can forge an untagged key, so such a key never leads to a cluster with weight 0.
--
-- This file relies on these fields and functions of other files:
--   cluster.in_use          false if the cluster has weight 0 and is no standby
--   cluster.size            the number of its peers; cluster.ready lists the peers that accept new sessions
--   peer.full               true if the peer is at its concurrency limit
--   ring:owner(key)         the peer to which a key hashes, even if it is unavailable
--   resumable(peer, tried)  whether the peer is available for an existing session, and not among the request's failed tries
--   jar                     reads and sets the cookie. jar.compatible means that it uses the format and hashing of ingress-nginx.
local directory = require "headgate.upstream.affinity.directory"
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"
local ring_of = require "headgate.upstream.clusters.rings"

local _M = {}
local mt = { __index = _M }

local TAG_LENGTH = 12
-- How many random keys are tried to find one whose peer is available.
local NEW_KEYS = 20
-- How many random keys are tried to find one that hashes to a given peer. If none fits, the next request tries again.
local REPLACEMENT_KEYS = 500

-- Return a new key for a cluster: its tag, followed by 32 random bits in hexadecimal.
local function random_key(self, cluster)
    return ("%s%08x"):format(self.tags[cluster], self.random() * 2 ^ 32)
end

-- Start a session in a cluster: find a key for an available peer, set it as the cookie, and return the peer, or nil.
local function begin_session(self, cluster, ctx)
    if #cluster.ready == 0 then
        return nil
    end
    local ring = ring_of(cluster, self.crc32, self.jar.compatible)
    for _ = 1, NEW_KEYS do
        local key = random_key(self, cluster)
        local peer = ring:available_owner(key, ctx)
        if peer then
            self.jar:send(key)
            return peer
        end
    end
    -- No key has hashed to an available peer. Use a substitute peer, so that the cluster still gets its share of new sessions.
    local key = random_key(self, cluster)
    local peer = ring:pick_ready(key, ctx)
    if peer then
        self.jar:send(key)
    end
    return peer
end

--- Create the affinity of an upstream.
-- @tparam table options the same as for affinity/balanced.lua, and also:
--   clusters  the upstream's clusters
--   first     the name of the cluster to which untagged keys belong
--   choice    chooses the cluster for a new session; see choice.lua
function _M.new(options)
    local self = setmetatable({
        kind = options.kind, jar = options.jar, key = options.key, random = options.random, crc32 = options.crc32,
        choice = options.choice, change_on_failure = options.cookie.changeOnFailure, tags = {}, by_tag = {},
    }, mt)
    for _, cluster in ipairs(options.clusters) do
        local hash = directory.hash(options.ngx, options.cookie.key or options.id, "cluster " .. cluster.name)
        local tag = hash:sub(1, TAG_LENGTH)
        self.tags[cluster] = tag
        self.by_tag[tag] = cluster
        if cluster.name == options.first and cluster.in_use then
            self.untagged_cluster = cluster
        end
    end
    -- The callback for choice:search(). It is created here, so that requests need not create a closure.
    function self.begin_in(cluster, ctx)
        return begin_session(self, cluster, ctx)
    end
    return self
end

-- Replace an untagged cookie with a tagged key that hashes to the same peer.
local function send_tagged_key(self, peer)
    local ring = ring_of(peer.cluster, self.crc32, self.jar.compatible)
    for _ = 1, REPLACEMENT_KEYS do
        local key = random_key(self, peer.cluster)
        if ring:owner(key) == peer then
            return self.jar:send(key)
        end
    end
end

--- Look up the session in the request's cookie. ctx.cluster, if set, is the only cluster that the request may use.
-- @treturn table|nil the peer to use
-- @treturn boolean|nil true if the session must keep its cookie, because its peer is merely at its concurrency limit,
--   or has failed only this request
local function resume_session(self, ctx)
    local key, is_ingress_nginx_format = self.jar:read()
    if not key then
        return nil
    end
    local tagged_cluster = self.by_tag[key:sub(1, TAG_LENGTH)]
    local cluster = tagged_cluster or self.untagged_cluster
    local must_use_other_cluster = ctx.cluster and ctx.cluster ~= cluster
    if not cluster or cluster.size == 0 or must_use_other_cluster then
        return nil
    end
    local ring = ring_of(cluster, self.crc32, is_ingress_nginx_format)
    local owner = ring:owner(key)
    local failed = not resumable(owner, ctx.tried) and not owner.full
    local keep_cookie = owner.full
    if not keep_cookie then
        -- Without ctx.tried, resumable ignores this request's failed tries, and so reports whether the peer is available in general.
        keep_cookie = resumable(owner) and not self.change_on_failure
    end
    -- Normally another peer of the same cluster stands in for a failed one. The cluster is chosen anew instead with changeOnFailure,
    -- if the cluster has weight 0, or if several tries of this request have already failed in it.
    if failed then
        if self.change_on_failure or not cluster.in_use or self.choice:suspects(cluster, ctx) then
            return nil, keep_cookie
        end
    end
    local peer = ring:pick_for_session(key, ctx)
    if peer == owner and not tagged_cluster then
        send_tagged_key(self, owner)
    end
    return peer, keep_cookie
end

--- Pick the peer of the session, or begin one.
function _M:pick(upstream, ctx, pick_by_algorithm)
    ctx.any = false -- consider only available peers
    local peer, keep_cookie = resume_session(self, ctx)
    if not peer and not keep_cookie then
        -- Try to begin a session in each cluster, the best one first. nil means that no hash key chooses among equal clusters.
        peer = self.choice:search(ctx, nil, self.begin_in)
    end
    -- Without a session's peer, let the load-balancing algorithm pick one, and leave the cookie as it is.
    return peer or hashed.pick(self, upstream, ctx, pick_by_algorithm)
end

return _M

--- The sticky cookie of the mode "balanced" (affinity/balanced.lua), for an upstream in several clusters. The cookie holds a session key,
-- which consists of a tag and a random part. A request finds its peer (endpoint) in two steps:
--   1. The tag selects the cluster, so the session stays there even if the weights change. The tag is a hash of the cluster's name and
--      a secret, so a client cannot forge a key for another cluster.
--   2. The cluster's consistent hash ring maps the whole key to a peer, the key's "owner".
--
-- A key without a tag was issued when the upstream had only one cluster. It still selects that cluster, and the client then gets a tagged
-- key for the same peer. But anybody can make up an untagged key, and must not reach a retired cluster that way. So untagged keys are
-- ignored unless that cluster is `in_use`: it has a weight above 0, or is a standby for the others.
--
-- `ctx` is the balancer's state for the current try. ctx.tried is the set of addresses that have already failed this request.
local directory = require "headgate.upstream.affinity.directory"
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"
local ring_of = require "headgate.upstream.clusters.rings"

local _M = {}
local mt = { __index = _M }

local TAG_LENGTH = 12
-- The `key` argument of choice:search(), which chooses a cluster by the hash of that key. With nil, it chooses by the clusters' weights.
local CHOOSE_BY_WEIGHT = nil
-- How many random keys are tried to find one whose peer is available.
local NEW_KEY_ATTEMPTS = 20
-- How many random keys are tried to find one that hashes to a given peer. If none fits, the next request tries again.
local REPLACEMENT_KEY_ATTEMPTS = 500

-- Return a new key for a cluster: its tag, followed by 32 random bits in hexadecimal.
local function random_key(self, cluster)
    return ("%s%08x"):format(self.tags_by_cluster[cluster], self.random() * 2 ^ 32)
end

-- Start a session in a cluster: find a key for an available peer, set it as the cookie, and return the peer, or nil.
local function begin_session(self, cluster, ctx)
    if #cluster.ready == 0 then
        return nil
    end
    -- self.jar reads and sends the cookie. jar.compatible is true if a key must select the same peer here as it does in ingress-nginx.
    local use_ingress_nginx_hashing = self.jar.compatible
    local ring = ring_of(cluster, self.crc32, use_ingress_nginx_hashing)
    for _ = 1, NEW_KEY_ATTEMPTS do
        local key = random_key(self, cluster)
        local peer = ring:available_owner(key, ctx)
        if peer then
            self.jar:send(key)
            return peer
        end
    end
    -- No key has hashed to an available peer. The cluster must still get its share of new sessions. So issue a key anyway, and use the next
    -- available peer on the ring in place of the key's owner.
    local key = random_key(self, cluster)
    local peer = ring:pick_ready(key, ctx)
    if peer then
        self.jar:send(key)
    end
    return peer
end

--- Create the affinity of an upstream.
-- @tparam table options
--   jar       reads the cookie from the request, and sends it with the response
--   cookie    the cookie's settings. cookie.key is the secret for the tags. With changeOnFailure, a session whose peer fails is
--             replaced by a new session, instead of returning to that peer later.
--   id        the upstream's ID; it serves as the secret if cookie.key is missing
--   key       reads the text that the upstream's load-balancing algorithm hashes, such as a header; not a session key. Only hashed.pick()
--             uses it.
--   kind      identifies the kind of affinity; affinity.lua compares it with that of the previous configuration
--   ngx, random, crc32
--   clusters  the upstream's clusters
--   first     the name of the cluster to which untagged keys belong
--   choice    chooses the cluster for a new session; see choice.lua
function _M.new(options)
    local self = setmetatable({
        kind = options.kind, jar = options.jar, key = options.key, random = options.random, crc32 = options.crc32,
        choice = options.choice, change_on_failure = options.cookie.changeOnFailure, tags_by_cluster = {}, clusters_by_tag = {},
    }, mt)
    for _, cluster in ipairs(options.clusters) do
        local secret = options.cookie.key or options.id
        local hash = directory.hash(options.ngx, secret, "cluster " .. cluster.name)
        local tag = hash:sub(1, TAG_LENGTH)
        self.tags_by_cluster[cluster] = tag
        self.clusters_by_tag[tag] = cluster
        if cluster.name == options.first and cluster.in_use then
            self.untagged_cluster = cluster
        end
    end
    -- The callback for choice:search(). It is created here, so that requests need not create a closure.
    function self.begin_session_in(cluster, ctx)
        return begin_session(self, cluster, ctx)
    end
    return self
end

-- Replace an untagged cookie with a tagged key that hashes to the same peer.
local function send_tagged_key(self, peer)
    local use_ingress_nginx_hashing = self.jar.compatible
    local ring = ring_of(peer.cluster, self.crc32, use_ingress_nginx_hashing)
    for _ = 1, REPLACEMENT_KEY_ATTEMPTS do
        local key = random_key(self, peer.cluster)
        if ring:owner(key) == peer then
            return self.jar:send(key)
        end
    end
end

--- Look up the session in the request's cookie. A test request may be restricted to one cluster (ctx.cluster). Its session is then ignored
-- if it is in another cluster.
-- @treturn table|nil the peer to use, or nil if the session has none for this request
-- @treturn boolean|nil true if the client keeps its cookie even without a peer. The caller must then not begin a new session.
local function resume_session(self, ctx)
    local key, is_ingress_nginx_format = self.jar:read()
    if not key then
        return nil
    end
    local tagged_cluster = self.clusters_by_tag[key:sub(1, TAG_LENGTH)]
    local cluster = tagged_cluster or self.untagged_cluster
    local must_use_other_cluster = ctx.cluster and ctx.cluster ~= cluster
    if not cluster or cluster.size == 0 or must_use_other_cluster then
        return nil
    end
    -- The format of the cookie says which ring has issued the key: that of ingress-nginx, or our own.
    local ring = ring_of(cluster, self.crc32, is_ingress_nginx_format)
    local owner = ring:owner(key)
    local owner_is_at_limit = owner.full -- it has its maximum of concurrent requests, which is no failure
    -- resumable() is false if the peer is unavailable, for example ejected. With a second argument, it is also false if the peer has failed
    -- this request.
    local owner_has_failed = not resumable(owner, ctx.tried) and not owner_is_at_limit
    -- The client keeps its cookie if the owner is likely to serve its next request:
    --   - The owner is merely at its limit.
    --   - The owner is still up, although it may have failed this one request. changeOnFailure turns this case off.
    local keep_cookie = owner_is_at_limit
    if not keep_cookie then
        local owner_is_up = resumable(owner)
        keep_cookie = owner_is_up and not self.change_on_failure
    end
    if owner_has_failed then
        -- Normally another peer of the same cluster stands in for the owner. But leave the choice to the caller, among all clusters, if
        -- changeOnFailure is set, if the cluster is retired, or if the request has failed there too often.
        local must_choose_cluster_again = self.change_on_failure or not cluster.in_use or self.choice:has_failed_repeatedly(cluster, ctx)
        if must_choose_cluster_again then
            return nil, keep_cookie
        end
    end
    local peer = ring:pick_for_session(key, ctx) -- the owner or, if that is unavailable, a substitute in the same cluster
    if peer == owner and not tagged_cluster then
        send_tagged_key(self, owner)
    end
    return peer, keep_cookie
end

--- Pick the peer of the request's session, or begin a new session. pick_by_algorithm is the upstream's ordinary load balancing.
function _M:pick(upstream, ctx, pick_by_algorithm)
    ctx.any = false -- true would also allow peers that are ejected, down or at their limit
    local peer, keep_cookie = resume_session(self, ctx)
    if not peer and not keep_cookie then
        -- Try to begin a session in each cluster, the best one first.
        peer = self.choice:search(ctx, CHOOSE_BY_WEIGHT, self.begin_session_in)
    end
    -- If there is still no peer, the upstream's load-balancing algorithm picks one for this request, and the cookie stays as it is.
    return peer or hashed.pick(self, upstream, ctx, pick_by_algorithm)
end

return _M

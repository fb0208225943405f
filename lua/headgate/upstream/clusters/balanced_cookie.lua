--- The sticky cookie of mode "balanced" (affinity/balanced.lua) with several clusters. The random
-- key in the cookie begins with a tag, which is a keyed hash of the cluster's name. So the session
-- stays in its cluster at any weight, and a client cannot make up the key of another cluster.
--
-- A key without a tag is from the time of one cluster. It is replaced with a tagged key for the
-- same peer. Anybody can make up such a key, so it never leads to a cluster at weight 0.
local directory = require "headgate.upstream.affinity.directory"
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"
local ring_of = require "headgate.upstream.clusters.rings"

local _M = {}
local mt = { __index = _M }

local TAG_LENGTH = 12
-- How many random keys are tried to find one whose peer is available.
local NEW_KEYS = 20
-- How many are tried to find one for a certain peer. If none fits, the next request tries again.
local REPLACEMENT_KEYS = 500

local function random_key(self, cluster)
    return ("%s%08x"):format(self.tags[cluster], self.random() * 2 ^ 32)
end

local function begin_session(self, cluster, ctx)
    if #cluster.ready == 0 then
        return nil
    end
    local ring = ring_of(cluster, self.crc32, self.jar.compatible)
    for _ = 1, NEW_KEYS do
        local key = random_key(self, cluster)
        local peer = ring:home(key, ctx)
        if peer then
            self.jar:send(key)
            return peer
        end
    end
    -- Few peers are available. The cluster still keeps its share.
    local key = random_key(self, cluster)
    local peer = ring:settle(key, ctx)
    if peer then
        self.jar:send(key)
    end
    return peer
end

--- @tparam table o as for affinity/balanced.lua, and clusters; first: a name; choice
function _M.new(o)
    local self = setmetatable({
        kind = o.kind, jar = o.jar, key = o.key, random = o.random, crc32 = o.crc32,
        choice = o.choice, change = o.cookie.changeOnFailure, tags = {}, by_tag = {},
    }, mt)
    for _, cluster in ipairs(o.clusters) do
        local hash = directory.hash(o.ngx, o.cookie.key or o.id, "cluster " .. cluster.name)
        local tag = hash:sub(1, TAG_LENGTH)
        self.tags[cluster] = tag
        self.by_tag[tag] = cluster
        if cluster.name == o.first and cluster.in_use then
            self.of_untagged = cluster
        end
    end
    function self.begin_in(cluster, ctx)
        return begin_session(self, cluster, ctx)
    end
    return self
end

local function send_tagged_key(self, peer)
    local ring = ring_of(peer.cluster, self.crc32, self.jar.compatible)
    for _ = 1, REPLACEMENT_KEYS do
        local key = random_key(self, peer.cluster)
        if ring:owner(key) == peer then
            return self.jar:send(key)
        end
    end
end

--- @treturn table|nil the peer for the session of the request
-- @treturn boolean|nil true if the session must not move, because its peer is only full, or has
--   failed only this request
local function resume_session(self, ctx)
    local key, compatible = self.jar:read()
    local tagged = key and self.by_tag[key:sub(1, TAG_LENGTH)]
    local cluster = tagged or key and self.of_untagged
    if not cluster or cluster.size == 0 or ctx.cluster and ctx.cluster ~= cluster then
        return nil
    end
    local ring = ring_of(cluster, self.crc32, compatible)
    local owner = ring:owner(key)
    local failed = not resumable(owner, ctx.tried) and not owner.full
    local stays = owner.full or resumable(owner) and not self.change
    if failed and (self.change or not cluster.in_use or self.choice:suspects(cluster, ctx)) then
        return nil, stays
    end
    local peer = ring:keep(key, ctx)
    if peer == owner and not tagged then
        send_tagged_key(self, owner)
    end
    return peer, stays
end

--- Pick the peer of the session, or begin one.
function _M:pick(upstream, ctx, pick)
    ctx.any = false
    local peer, stays = resume_session(self, ctx)
    if not peer and not stays then
        peer = self.choice:search(ctx, nil, self.begin_in)
    end
    return peer or hashed.pick(self, upstream, ctx, pick)
end

return _M

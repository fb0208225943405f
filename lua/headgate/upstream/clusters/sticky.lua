--- Adapts each kind of session affinity (affinity.lua) to several clusters. New sessions follow the
-- weights of the clusters, and existing sessions stay with their peer.
local affinity = require "headgate.upstream.affinity"
local balanced_cookie = require "headgate.upstream.clusters.balanced_cookie"
local client_address = require "headgate.upstream.affinity.client_address"
local hashed = require "headgate.upstream.affinity.hashed"
local persistent = require "headgate.upstream.affinity.persistent"
local ring_of = require "headgate.upstream.clusters.rings"

local _M = {}

--- A persistent cookie names its peer, in whichever cluster that is. But the names of ingress-nginx
-- are hashes without a secret, so a client can make them up. They are replaced with headgate's own
-- names, and never lead to a cluster at weight 0.
local function pick_persistent(self, upstream, ctx, pick)
    local name, guessable = self.jar:read()
    local own = name and self:find(name, guessable)
    if own and (ctx.cluster and ctx.cluster ~= own.cluster
        or guessable and not own.cluster.in_use) then
        own = nil
    elseif own and guessable then
        self:bind(own)
    end
    return self:pick_for(own, upstream, ctx, pick)
end

local function new_persistent(o)
    o.jar.compatible = false
    local self = persistent.new(o)
    self.pick = pick_persistent
    return self
end

--- A test neither reads nor writes the binding, because other users may share its client IP.
local function pick_by_client_ip(self, upstream, ctx, pick)
    if not ctx.cluster then
        return client_address.pick(self, upstream, ctx, pick)
    end
    ctx.any = false
    return self.ring:settle(self.get("binary_remote_addr"), ctx) or pick(upstream, ctx)
end

local function new_client_ip(o)
    local choice, crc32 = o.choice, o.crc32
    local function settle_in(cluster, ctx, address)
        return #cluster.ready > 0 and ring_of(cluster, crc32):settle(address, ctx)
    end
    o.ring = {
        settle = function(_, address, ctx) return choice:search(ctx, address, settle_in) end,
    }
    local self = client_address.new(o)
    self.pick = pick_by_client_ip
    return self
end

--- @tparam table decoded the pushed upstream, with or without affinity
-- @tparam table upstream of balancer.builder()
-- @tparam table choice see choice.lua
-- @tparam table|nil previous the result of this function that is being replaced
-- @tparam table o the options of balancer.builder()
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(decoded, upstream, choice, previous, o)
    local options = affinity.options(decoded, upstream, previous, o)
    options.choice = choice
    options.clusters = upstream.runtime.clusters
    options.first = decoded.clusters.first
    if decoded.cookie then
        return decoded.cookie.persistent and new_persistent(options) or balanced_cookie.new(options)
    end
    return decoded.clientIP and new_client_ip(options) or hashed.new(options)
end

return _M

--- Session affinity by a sticky cookie, in the mode "persistent". The cookie holds an opaque name of a peer (endpoint), and the session
-- stays with that peer as long as the peer exists.
--
-- A name has one of two formats: headgate's keyed hash of the peer's address, or the MD5 hash that ingress-nginx uses. Both are accepted,
-- so that sessions survive a migration from ingress-nginx. For each format, a "directory" (directory.lua) maps between names and peers.
local directory = require "headgate.upstream.affinity.directory"
local hashed = require "headgate.upstream.affinity.hashed"
local can_resume_session = require "headgate.upstream.affinity.resumable"

local _M = {}
local mt = { __index = _M }

--- Create the affinity of an upstream.
-- @tparam table options
--   kind             this module, so that the balancer can tell which kind of affinity it has
--   id               the upstream's ID
--   ready, draining  the upstream's peers
--   previous         the affinity that this one replaces, or nil
--   jar              reads and sets the cookie; see cookie.lua
--   cookie           the cookie's settings. cookie.key is the secret with which addresses are hashed.
--   key              unrelated to cookie.key. It reads the text that the load-balancing algorithm hashes, such as a header; or nil.
--   ngx              the ngx API (hmac_sha1, encode_base64 and md5)
-- @treturn table with pick(upstream, ctx, pick_by_algorithm)
function _M.new(options)
    local ngx, previous = options.ngx, options.previous
    local secret = options.cookie.key or options.id
    local backend = options.jar:ingress_nginx_name() -- ingress-nginx's name for the upstream, such as "shop-web-80"
    -- A directory caches the hashes, so keep the previous one unless the secret has changed.
    local reusable_directory = previous and previous.secret == secret and previous.directory
    return setmetatable({
        kind = options.kind, jar = options.jar, key = options.key, change_on_failure = options.cookie.changeOnFailure,
        secret = secret, ready = options.ready, draining = options.draining,
        directory = reusable_directory or directory.new(function(address) return directory.hash(ngx, secret, address) end),
        -- The names that ingress-nginx gives to the peers.
        ingress_nginx_directory = previous and previous.ingress_nginx_directory
            or directory.new(function(address) return ngx.md5(backend .. address) end),
    }, mt)
end

--- Return the peer that a cookie names, or nil.
-- @tparam boolean|nil is_ingress_nginx_format true if the name is in the format of ingress-nginx
function _M:find(name, is_ingress_nginx_format)
    -- The directory gets `self` in order to read the current peers from self.ready and self.draining. peers() returns them by name.
    if is_ingress_nginx_format then
        return self.ingress_nginx_directory:peers(self)[name]
    end
    return self.directory:find(self, name)
end

--- Pick the peer of the request's session, or start a new session.
-- @tparam table ctx the state of the pick. ctx.tried is the set of addresses that have already failed this request.
-- @tparam function pick_by_algorithm picks a peer with the upstream's load balancing algorithm
function _M:pick(upstream, ctx, pick_by_algorithm)
    local name, is_ingress_nginx_format = self.jar:read()
    local bound_peer = name and self:find(name, is_ingress_nginx_format)
    return self:pick_for(bound_peer, upstream, ctx, pick_by_algorithm)
end

--- Send the cookie that binds the client to a peer.
function _M:bind(peer)
    -- jar.compatible is true if new cookies must also work with ingress-nginx.
    local compatible = self.jar.compatible
    -- The cookie then holds ingress-nginx's name for the peer's address. Otherwise it holds headgate's name, which name() returns.
    local peer_directory = compatible and self.ingress_nginx_directory or self.directory
    peer_directory:peers(self) -- called only to update peer_directory.names, which maps each address to its name
    local ingress_nginx_name = compatible and peer_directory.names[peer.address]
    self.jar:send(ingress_nginx_name or peer_directory:name(peer))
end

--- Return the session's peer if it is available, or else pick another peer.
-- @tparam table|nil bound_peer the peer that the request's cookie names
function _M:pick_for(bound_peer, upstream, ctx, pick_by_algorithm)
    if bound_peer then
        ctx.any = false -- true would let the algorithm pick blocked peers, such as ejected ones, as a last resort
        -- Use the bound peer unless it is ejected, down or at its concurrency limit, or has already failed this request.
        if can_resume_session(bound_peer, ctx.tried) then
            return bound_peer
        end
    end
    -- Let the load balancing algorithm choose. If that algorithm hashes a text, hashed.pick first reads the text with self.key.
    local peer = hashed.pick(self, upstream, ctx, pick_by_algorithm)
    -- A new session is always bound to the chosen peer. An existing session moves to it only with the setting changeOnFailure, and never if
    -- its own peer is merely at its concurrency limit (`full`).
    local may_bind = true
    if bound_peer then
        may_bind = self.change_on_failure and not bound_peer.full
    end
    if peer and may_bind then
        self:bind(peer)
    end
    return peer
end

return _M

--- Session affinity by a sticky cookie, in the mode "persistent". The cookie holds an opaque name of a peer (endpoint),
-- and the session stays with that peer as long as the peer exists. directory.lua maps between names and peers.
local directory = require "headgate.upstream.affinity.directory"
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"

local _M = {}
local mt = { __index = _M }

--- Create the affinity of an upstream.
-- @tparam table options
--   kind             this module
--   id               the upstream's ID
--   ready, draining  the upstream's peers
--   previous         the affinity that this one replaces, or nil
--   jar              reads and sets the cookie; see cookie.lua
--   cookie           the cookie's settings. cookie.key is the secret with which addresses are hashed.
--   key              the request's hash key for the fallback in hashed.lua, or nil
--   ngx              the ngx API (hmac_sha1, encode_base64 and md5)
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(options)
    local ngx, secret, previous = options.ngx, options.cookie.key or options.id, options.previous
    local backend = options.jar:backend()
    return setmetatable({
        kind = options.kind, jar = options.jar, key = options.key, change = options.cookie.changeOnFailure,
        secret = secret, ready = options.ready, draining = options.draining,
        directory = previous and previous.secret == secret and previous.directory
            or directory.new(function(address) return directory.hash(ngx, secret, address) end),
        -- The names that ingress-nginx gives to the peers.
        compatible = previous and previous.compatible
            or directory.new(function(address) return ngx.md5(backend .. address) end),
    }, mt)
end

--- @tparam boolean|nil compatible true if the name is in the format of ingress-nginx
-- @treturn table|nil the peer that a cookie names
function _M:find(name, compatible)
    if compatible then
        return self.compatible:peers(self)[name]
    end
    return self.directory:find(self, name)
end

--- Pick the peer of the request's session, or start a new session. `pick` runs the load-balancing algorithm.
function _M:pick(upstream, ctx, pick)
    local name, compatible = self.jar:read()
    local bound_peer = name and self:find(name, compatible)
    return self:pick_for(bound_peer, upstream, ctx, pick)
end

--- Send the cookie that binds the client to a peer.
function _M:bind(peer)
    local peer_directory = self.jar.compatible and self.compatible or self.directory
    peer_directory:peers(self)
    self.jar:send(self.jar.compatible and peer_directory.names[peer.address] or peer_directory:name(peer))
end

--- Return the session's peer if it is available, or else pick another peer.
-- @tparam table|nil bound_peer the peer that the request's cookie names
function _M:pick_for(bound_peer, upstream, ctx, pick)
    if bound_peer then
        ctx.any = false
        if resumable(bound_peer, ctx.tried) then
            return bound_peer
        end
    end
    local peer = hashed.pick(self, upstream, ctx, pick)
    -- An existing session is only moved with changeOnFailure, and never because its peer is merely at its concurrency limit.
    if peer and (not bound_peer or self.change and not bound_peer.full) then
        self:bind(peer)
    end
    return peer
end

return _M

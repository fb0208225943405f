--- Sticky cookie, mode "persistent": the cookie names the peer, and the session stays with that
-- peer as long as it exists.
local directory = require "headgate.upstream.affinity.directory"
local hashed = require "headgate.upstream.affinity.hashed"
local resumable = require "headgate.upstream.affinity.resumable"

local _M = {}
local mt = { __index = _M }

--- @tparam table o kind, id, ready, draining, previous, jar: see upstream/affinity/cookie.lua,
--   cookie: with key, which is secret; ngx: hmac_sha1, encode_base64, md5
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(o)
    local ngx, secret, previous = o.ngx, o.cookie.key or o.id, o.previous
    local backend = o.jar:backend()
    return setmetatable({
        kind = o.kind, jar = o.jar, key = o.key, change = o.cookie.changeOnFailure,
        secret = secret, ready = o.ready, draining = o.draining,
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

--- Pick the peer of the session, or begin one.
function _M:pick(upstream, ctx, pick)
    local name, compatible = self.jar:read()
    local own = name and self:find(name, compatible)
    return self:pick_for(own, upstream, ctx, pick)
end

--- Send the cookie that binds the client to a peer.
function _M:bind(peer)
    local written = self.jar.compatible and self.compatible or self.directory
    written:peers(self)
    self.jar:send(self.jar.compatible and written.names[peer.address] or written:name(peer))
end

--- @tparam table|nil own the peer of the request's session
function _M:pick_for(own, upstream, ctx, pick)
    if own then
        ctx.any = false
        if resumable(own, ctx.tried) then
            return own
        end
    end
    local peer = hashed.pick(self, upstream, ctx, pick)
    -- Without changeOnFailure, a session returns to its peer. It always does if that was only full.
    if peer and (not own or self.change and not own.full) then
        self:bind(peer)
    end
    return peer
end

return _M

--- Session affinity: binds clients to peers by a cookie, their address, or a hash of the request.
-- Each kind is a file in affinity/ with the same two methods as an algorithm. It picks the client's
-- peer, or lets the algorithm pick one and binds the client to it.
local balanced = require "headgate.upstream.affinity.balanced"
local client_address = require "headgate.upstream.affinity.client_address"
local hash_key = require "headgate.upstream.affinity.hash_key"
local hashed = require "headgate.upstream.affinity.hashed"
local persistent = require "headgate.upstream.affinity.persistent"
local sticky_cookie = require "headgate.upstream.affinity.cookie"

local _M = {}

local function kind_of(decoded)
    if decoded.cookie then
        return decoded.cookie.persistent and persistent or balanced
    end
    return decoded.clientIP and client_address or hashed
end

--- The argument for the constructor of a kind. See new() for the parameters.
function _M.options(decoded, upstream, previous, o)
    local kind, get = kind_of(decoded), o.get
    local same = decoded.sameEndpoints
    return {
        kind = kind, id = upstream.id, ready = upstream.runtime.ready,
        draining = upstream.runtime.draining,
        previous = previous and previous.kind == kind and previous or nil,
        key = decoded.hash and hash_key.new(decoded.hash, get, same) or nil,
        cookie = decoded.cookie, timeout = decoded.clientIP,
        jar = decoded.cookie and sticky_cookie.new(decoded.cookie, {
            get = get, ngx = o.ngx, id = upstream.id, compatible = same,
        }),
        get = get, ngx = o.ngx, random = o.random, now = o.now, crc32 = o.crc32, dict = o.dict,
        group = o.group,
    }
end

--- @tparam table decoded an upstream as pushed, with cookie, clientIP or hash
-- @tparam table upstream of balancer.builder(): id, runtime with ready and draining
-- @tparam table o previous: the affinity that this one replaces, or nil; ngx: nginx's table;
--   get: see variable.lua; random: as math.random; now: function() seconds; crc32: of a text
--   (span.lua); dict: shared dict that may evict, and group, for clientIP
-- @treturn table with pick(upstream, ctx, pick), which gives a peer or nil. ctx is that of an
--   algorithm. The last argument picks by the algorithm, for clients without a usable binding
function _M.new(decoded, upstream, o)
    return kind_of(decoded).new(_M.options(decoded, upstream, o.previous, o))
end

return _M

--- Session affinity by a hash of the request, for example of a header. This module only reads the request's hash key.
-- The load-balancing algorithm then maps the key to an endpoint.
local _M = {}
local mt = { __index = _M }

--- Create the affinity of an upstream.
-- @tparam table options
--   kind  this module
--   key   builds a request's key (hash_key.lua), or nil
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(options)
    return setmetatable({ kind = options.kind, key = options.key }, mt)
end

--- Put the request's key into ctx, and call `pick`, which runs the algorithm. The other kinds of affinity use this as their fallback.
function _M:pick(upstream, ctx, pick)
    ctx.key = self.key and self.key:read() or nil
    return pick(upstream, ctx)
end

return _M

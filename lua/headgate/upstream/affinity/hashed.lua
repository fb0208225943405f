--- Session affinity by a hash of the request, for example of a header. This module only reads the request's hash key.
-- The load-balancing algorithm then maps the key to an endpoint.
local _M = {}
local mt = { __index = _M }

--- Create the affinity of an upstream.
-- @tparam table options
--   kind  this module; affinity.lua compares it to recognize two affinities of the same kind
--   key   an object whose read() returns the current request's hash key, such as the value of X-User; or nil for no key
-- @treturn table with pick(upstream, ctx, pick_by_algorithm)
function _M.new(options)
    return setmetatable({ kind = options.kind, key = options.key }, mt)
end

--- Put the request's key into ctx, the context that the algorithm reads, and let the algorithm pick an endpoint. The other kinds of
-- affinity, such as cookies, fall back to this method.
function _M:pick(upstream, ctx, pick_by_algorithm)
    ctx.key = self.key and self.key:read() or nil
    return pick_by_algorithm(upstream, ctx)
end

return _M

--- Affinity by a hash of the request alone. It only reads the key for the algorithm.
local _M = {}
local mt = { __index = _M }

--- @tparam table o kind; key: see hash_key.lua, or nil
-- @treturn table with pick(upstream, ctx, pick)
function _M.new(o)
    return setmetatable({ kind = o.kind, key = o.key }, mt)
end

--- Pick by the algorithm, which gets the key of the request. The other kinds do this, too.
function _M:pick(upstream, ctx, pick)
    ctx.key = self.key and self.key:read() or nil
    return pick(upstream, ctx)
end

return _M

--- Separates the virtual hosts of an Ingress class that has its own IP addresses. The daemon appends the class to the ID of such a
-- host: shop.example in the class "internal" has the ID "shop.example/@internal" (model.HostKey in Go).
-- A client cannot request that ID directly, because nginx rejects a Host header with a slash.
local match = string.match

local _M = {}

--- Return the suffix for the hosts of a class.
-- @tparam string|nil class nil for the hosts on the shared addresses, whose suffix is ""
-- @treturn string the suffix that turns a hostname into a host ID, such as "/@internal"
function _M.suffix(class)
    return class and "/@" .. class or ""
end

--- Return the class in a host ID, such as "internal" for "shop.example/@internal".
-- @treturn string|nil nil if the ID has no class
function _M.of(id)
    return match(id, "/@(.*)$")
end

--- Wrap the collection of all hosts (shared/state.lua), so that its lookup methods find only the hosts of one class. `stamp` identifies
-- the version of the configuration.
function _M.hosts(all, class)
    local suffix = _M.suffix(class)
    return {
        get = function(_, name, stamp) return all:get(name .. suffix, stamp) end,
        -- get_if_cached() is like get(), but looks only in this worker's cache.
        get_if_cached = function(_, name, stamp) return all:get_if_cached(name .. suffix, stamp) end,
    }
end

return _M

--- Keeps other namespaces from serving the host of the published dashboard, where they would get
-- the links, tokens and cookies of its users. gateway/compose refuses objects that name the host.
-- This module covers wildcards, rules without a host, and the paths of aliases.
local match = string.match

local _M = {}

--- Only the routes that are explained have a source: see router.lua.
local function namespace_of(route)
    return route.source and route.source[2] or match(route.label or "", "\n([^/\n]*)/")
end

--- @tparam table router
-- @tparam table|nil reserved host, namespace
-- @tparam function get reads variables of nginx
-- @treturn table a router that finds no route of another namespace for that host; without a
--   reserved host, the same one
function _M.router(router, reserved, get)
    if not reserved then
        return router
    end
    local function own_route(_, host, path)
        local route, captures, err = router:match(host, path)
        if route and get("host") == reserved.host and namespace_of(route) ~= reserved.namespace then
            return nil
        end
        return route, captures, err
    end
    return setmetatable({ match = own_route }, { __index = router, __newindex = router })
end

--- May the TLS connections for a name be passed through by the host that was found for it?
function _M.passes(reserved, name, host)
    return not reserved or name ~= reserved.host or host.name == name
end

return _M

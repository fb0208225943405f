--- After a reload, old workers still answer on their open connections. A host may then need
-- profiles that only the new nginx.conf has, so an old worker uses its previous version of the
-- host.
local find = string.find

local _M = {}

--- Do connections of a pool speak TLS? (model.Profile.Pool())
local function speaks_tls(pool)
    return pool ~= nil and (find(pool, "https", 1, true) or find(pool, "grpcs", 1, true)) ~= nil
end

--- Make a build function of state:kind("host") that keeps the host as it was when a later load
-- came into force, as the field before.
-- @tparam function build
-- @tparam function retired function() reports whether a later load is in force
-- @treturn function
function _M.keeping(build, retired)
    return function(decoded, name, previous)
        local host, err = build(decoded, name, previous)
        if host and previous and retired() then
            host.before = previous.before or previous
        end
        return host, err
    end
end

--- Choose the route for a worker that may lack the profile of the pushed one.
-- @tparam table o router, profiles: those that nginx.conf holds
-- @tparam table before the host as it was
-- @param path as for router:match()
-- @tparam table route of the host as it is, with a profile
-- @tparam table|nil captures
-- @treturn table the previous route, or the given one if its profile exists or the previous one is
--   unsafe: it would send cleartext to peers that now need TLS, admit other clients, or lack a
--   check
-- @treturn table|nil captures
function _M.route(o, before, path, route, captures)
    if o.profiles[route.profile] then
        return route, captures
    end
    local was, caught = o.router:match(before, path)
    if not was or was.clients ~= route.clients or route.steps and not route.optional
        or was.profile and not o.profiles[was.profile]
        or speaks_tls(route.pool) and not speaks_tls(was.pool) then
        return route, captures
    end
    return was, caught
end

return _M

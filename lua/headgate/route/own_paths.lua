--- Adds "own paths" to a virtual host. These are paths that a filter serves itself, such as the callback URL of a login.
-- They take precedence over all rules, and never reach a backend. Hosts without such filters are unchanged, so they pay no cost.
local filter_list = require "headgate.route.filter_list"

local ipairs, pairs = ipairs, pairs

local _M = {}

local NONE = {}
-- The route of an own path gets a made-up access check, which no other route has. This makes the router reject ambiguous spellings of the
-- path. For example, /callback;x matches an ordinary route, but that route's backend may read it as /callback. The router rejects such a
-- URL whenever the route for /callback has a check that the ordinary route lacks.
local CHECKS = { own = true }

-- The filters that can have own paths.
local FILTERS = {}
for _, filter in ipairs(filter_list) do
    if filter.handler.paths then
        FILTERS[#FILTERS + 1] = filter
    end
end

-- Append the own paths of a route's filters to the list `found`, and return the list. route.steps maps the name of each filter to
-- its settings. `found` may be nil: the list is created on first use, because it is rarely needed.
local function collect_own_paths(found, route)
    for _, filter in ipairs(FILTERS) do
        local conf = route.steps[filter.name]
        local paths = conf and filter.handler.paths(conf)
        if paths then
            found = found or {}
            found[#found + 1] = { filter = filter.name, paths = paths, route = route }
        end
    end
    return found
end

--- Find the own paths that the filters of some routes declare.
-- @tparam table entries routes, or rules (matching/hosts.lua)
-- @treturn table list of { filter, paths, route }
local function search_routes(entries)
    local found
    for _, entry in ipairs(entries) do
        -- An entry has one of three forms: a Gateway API rule that splits traffic among several routes (entry.variants), a rule with one
        -- route (entry.route), or a route.
        local route_count = entry.variants and #entry.variants or 1
        for i = 1, route_count do
            local variant = entry.variants and entry.variants[i]
            local route = variant or entry.route or entry
            if route.steps then
                found = collect_own_paths(found, route)
            end
        end
    end
    return found or NONE
end

--- Find the own paths of a host, which is a list of routes or rules.
-- A large host is split into pages, most of which survive an update. So each page caches its result, in page.own.
local function search_host(host)
    if not host.pages then
        return search_routes(host)
    end
    local found = {}
    for _, page in ipairs(host.pages) do
        page.own = page.own or search_routes(page)
        table.move(page.own, 1, #page.own, #found + 1, found) -- appends all of page.own to `found`
    end
    return found
end

local function copy(fields)
    local result = {}
    for key, value in pairs(fields or NONE) do
        result[key] = value
    end
    return result
end

-- Register the own paths as exact paths of the host. A lookup takes two steps: host.paths.exact maps a path to a key, such as
-- "own authenticate", and host[key] is the route. `found` is the result of search_host().
local function add_paths(host, found)
    local paths = copy(host.paths) -- several hosts may share this table
    paths.exact = copy(paths.exact)
    host.paths = paths
    for _, declared in ipairs(found) do
        local route_key = "own " .. declared.filter
        local route = declared.route
        -- All own paths of one filter share one new route. That route takes its metrics label and its Kubernetes object (source) from the
        -- first route that has the filter.
        host[route_key] = host[route_key] or {
            unavailable = "own", -- any value keeps the router from forwarding the request to a backend
            checks = CHECKS,
            own = declared.filter, -- the name of the filter that serves the request
            routes = {}, -- the host's ordinary routes that use this filter, whose settings the filter needs
            label = route.label, source = route.source, redirect = route.to_https,
        }
        -- route.to_https is the route's redirect to HTTPS. Keep that redirect only if every route with this filter has one, because a login
        -- that may start over plain HTTP must also be able to finish over it.
        host[route_key].redirect = route.to_https and host[route_key].redirect
        table.insert(host[route_key].routes, route)
        for _, path in ipairs(declared.paths) do
            paths.exact[path] = route_key
        end
    end
end

--- Wrap the function that builds a host, so that it also adds the own paths.
function _M.with_own_paths(build)
    return function(decoded, id, previous)
        local host, err = build(decoded, id, previous)
        local found = host and search_host(host) or NONE
        if #found > 0 then
            add_paths(host, found)
        end
        return host, err
    end
end

return _M

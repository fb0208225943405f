--- Adds the paths to a host that a filter of its routes answers itself, such as the callback of a
-- login. They go before all rules, and never reach a backend. Other hosts stay as they are, so
-- their requests pay nothing.
local filter_list = require "headgate.route.filter_list"

local ipairs, pairs = ipairs, pairs

local _M = {}

local NONE = {}
-- No other route has this check, so a path that can be read as one of these is refused.
local CHECKS = { own = true }

local FILTERS = {}
for _, filter in ipairs(filter_list) do
    FILTERS[#FILTERS + 1] = filter.handler.paths and filter or nil
end

local function add(found, route)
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

--- @tparam table entries routes, or rules (matching/hosts.lua)
-- @treturn table list of { filter, paths, route }
local function search(entries)
    local found
    for _, entry in ipairs(entries) do
        for i = 1, entry.variants and #entry.variants or 1 do
            local route = entry.variants and entry.variants[i] or entry.route or entry
            found = route.steps and add(found, route) or found
        end
    end
    return found or NONE
end

--- A large host keeps most of its pages from one push to the next.
local function search_host(host)
    if not host.pages then
        return search(host)
    end
    local found = {}
    for _, page in ipairs(host.pages) do
        page.own = page.own or search(page)
        table.move(page.own, 1, #page.own, #found + 1, found)
    end
    return found
end

local function copy(fields)
    local other = {}
    for key, value in pairs(fields or NONE) do
        other[key] = value
    end
    return other
end

local function add_paths(host, found)
    local paths = copy(host.paths) -- hosts share them
    host.paths, paths.exact = paths, copy(paths.exact)
    for _, each in ipairs(found) do
        local place, route = "own " .. each.filter, each.route
        host[place] = host[place] or {
            unavailable = "own", checks = CHECKS, own = each.filter, routes = {},
            label = route.label, source = route.source, redirect = route.to_https,
        }
        -- A login that may begin without TLS must also end so.
        host[place].redirect = route.to_https and host[place].redirect
        table.insert(host[place].routes, route)
        for _, path in ipairs(each.paths) do
            paths.exact[path] = place
        end
    end
end

--- Make a build function of state:kind("host") that adds the paths. Their route has the fields own,
-- the name of the filter, and routes, those of the host that ask for them.
function _M.adding(build)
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

--- Builds virtual hosts from the daemon's JSON, and finds the route of a request. This module matches Ingress hosts itself,
-- and delegates Gateway API hosts to matching.lua.
--
-- For the host, it tries the exact name, the wildcard for one label, and then the catch-all host "". For the path, it tries an exact
-- match, the longest prefix, and then the regexes in order. User input is only compared or compiled as a regex, never run as code.
--
-- A host is an array of routes. host.paths leads from a path to a position in that array:
--   exact, prefix  map a path to the position of its route
--   lengths        the lengths of the prefixes, the longest first
--   regex          a list of { pattern, position }
--   index          for many regexes, an index that skips those that cannot match (regexes.lua)
--   elder          a second table with the fields prefix and lengths, for the "outrankable" prefixes. Such a prefix gets a request
--                  unless a matching regex has a longer literal prefix: "/api/v[12]" outranks "/api".
--                  elder.under lists each regex's literal prefix.
--   rules          set on a Gateway API host
--   rest           the fallback route itself, for requests that match no path
--
-- "Pushed" data is the decoded JSON that the daemon has sent. A route's `steps` are its filters, and its `source` is the Kubernetes
-- object that defines it. A `stamp` identifies a version of the pushed configuration.
--
-- A request's path may be a span of nginx's memory instead of a Lua string, so look_up(table, path) stands in for table[path].
local checks = require "headgate.route.protection.checks"
local class_hosts = require("headgate.route.class").hosts
local deny_prefixes = require "headgate.route.protection.deny_prefixes"
local metrics = require "headgate.telemetry.metrics"
local matching = require "headgate.route.matching"
local regexes = require "headgate.route.regexes"
local rewrite = require "headgate.http.rewrite"
local span = require "headgate.ffi.span"
local split = require "headgate.route.split"

local byte, find, sub, look_up = string.byte, string.find, string.sub, span.look_up
local concat, max, sort = table.concat, math.max, table.sort
local ipairs, pairs = ipairs, pairs

local _M = {}
local mt = { __index = _M }

local NONE = {}
local SLASH = byte("/")
local STAR = byte("*")
-- Clients control the hostnames, so the cache of lookups needs limits.
local MAX_NAMES = 4096
local MAX_NAME_BYTES = 253
-- The fields of a pushed route that requests read, beside its backends and source. This module copies and compares them, and
-- leaves the meaning of most of them to other modules.
local FIELDS = {
    "unavailable", "bounds", "redirect", "rewrite", "policy", "maxBody", "profile", "pool",
    "cookiePath", "peerHost", "noLog", "clients", "origin", "steps", "optional", "to_https",
    "mustBuffer", "fixedTimeout",
    "capturing", "made_by", "invalid", "inline", "checks",
    "traceOn", "traceOff", "traceTrust", "traceName", "closings",
}
local PATTERN, REGEX_OPTIONS = rewrite.PATTERN, rewrite.REGEX_OPTIONS

--- Unwrap a route that has an IP allow-list ("guarded") or filters ("stepped"). The daemon nests such a route inside an unavailable
-- route, so that an older release fails closed. We set unavailable = "guarded", so that the fast path needs to test only one field.
local function unwrap_route(pushed)
    local guarded = pushed.guarded or pushed.stepped
    if not guarded then
        pushed.capturing = pushed.rewrite and true -- the route needs the captures of its regex
        return pushed
    end
    guarded.unavailable = "guarded"
    guarded.source = pushed.source
    guarded.capturing = (guarded.rewrite or guarded.steps) and true
    guarded.made_by = guarded.steps and pushed.source -- filters need to know their object, and compact_route drops `source`
    if guarded.steps and guarded.redirect then
        -- Some filters run before the redirect, so filters.lua sends it.
        guarded.to_https = guarded.redirect
        guarded.redirect = nil
    end
    return guarded
end

--- Prepare a pushed route. A route with deny prefixes ("closings") is also marked as "guarded".
local function prepare(pushed)
    local route = unwrap_route(pushed)
    if pushed.closings then
        route.closings = deny_prefixes.build(pushed.closings)
        route.unavailable = route.unavailable or "guarded"
    end
    -- Summarize the route's access checks, so that they can be compared with the checks of other routes.
    route.checks = route.unavailable == "guarded" and checks.build(route) or nil
    if #(route.backends or NONE) > 1 then
        route.bounds = split.bounds(#route.backends, route.weights) -- cumulative weights
    end
    return route
end

--- Keep only the fields that requests need, to save memory.
local function compact_route(name, decoded)
    local backends = decoded.backends or NONE
    local route = { label = metrics.label(name, decoded.source), backend = backends[1] }
    if #backends > 1 then
        route.backends = backends
        route.backend = nil
    end
    for _, field in ipairs(FIELDS) do
        if decoded[field] ~= nil then
            route[field] = decoded[field]
        end
    end
    return route
end

--- Build a route with only the fields that serving a request needs.
function _M.build_route(name, pushed)
    return compact_route(name, prepare(pushed))
end

--- Build a route with all pushed fields, for `headgate explain`.
function _M.build_whole_route(_, pushed)
    local route = {}
    for field, value in pairs(prepare(pushed)) do
        route[field] = value
    end
    if route.backends then
        route.backend = #route.backends == 1 and route.backends[1] or nil
    end
    return route
end

local function routes_equal(a, b)
    if a.backends or b.backends then
        return false -- routes with several backends are never merged
    end
    if a.label ~= b.label or a.backend ~= b.backend then
        return false
    end
    for i = 1, #FIELDS do
        local field = FIELDS[i]
        if a[field] ~= b[field] then
            return false
        end
    end
    return true
end

-- find_equal compares only this many recent routes, because a host may have thousands.
local MAX_COMPARED = 32

--- @treturn number|nil the position of an equal route in a list
local function find_equal(routes, route)
    for i = #routes, max(1, #routes - MAX_COMPARED + 1), -1 do
        if routes_equal(routes[i], route) then
            return i
        end
    end
end

--- Add the routes to a host without duplicates, because most paths of an Ingress lead to the same backend.
-- Routes with redirects or rewrites are never merged, because those fields are tables, which compare by identity.
-- @treturn table the new position of each pushed route, by its number
local function add_routes(host, decoded)
    local positions = {}
    for i, pushed in ipairs(decoded.routes) do
        local route = _M.build_route(decoded.name, pushed)
        local position = find_equal(host, route)
        if not position then
            position = #host + 1
            host[position] = route
        end
        positions[i] = position
    end
    return positions
end

--- Update the route numbers in the path indexes of a decoded host to the new positions.
local function renumber(decoded, positions)
    local elder = decoded.elder or NONE
    for _, paths in ipairs({
        decoded.exact or NONE, decoded.prefix or NONE, elder.exact or NONE, elder.prefix or NONE,
    }) do
        for path, n in pairs(paths) do
            paths[path] = positions[n] or error("a path names a route that is missing")
        end
    end
    for _, regex in ipairs(decoded.regex or NONE) do
        regex[2] = positions[regex[2]] or error("a regex names a route that is missing")
    end
end

--- Build host.paths. The hsts flag is also stored there, because that table has a free slot.
-- @tparam function build builds the "rest" route, which handles requests that match no path
local function build_paths(decoded, build)
    local paths = {
        exact = decoded.exact, prefix = decoded.prefix, lengths = decoded.lengths,
        regex = decoded.regex, elder = decoded.elder, hsts = decoded.hsts,
        index = regexes.index(decoded.regex), passthrough = decoded.passthrough,
    }
    -- LuaJIT sizes tables in powers of two. So `rest` is added only where needed: a ninth field above would double every host's table.
    if decoded.rest then
        paths.rest = build(decoded.name, decoded.rest)
        paths.rest.rest = true -- marks the route as the fallback
    end
    return paths
end

-- Hosts with equal paths share one index. Most hosts have only "/", or were created from the same template.
local known_paths = setmetatable({}, { __mode = "v" }) -- weak values, so that unused indexes are collected
-- Larger indexes are not shared, because they are rarely equal.
local MAX_SHARED_PATHS = 32

--- Make a key for the paths of a host. It holds each path with its length, so it is unique.
-- @treturn string|nil nil if the paths must not be shared
local function sharing_key(decoded)
    local rest = decoded.rest or NONE
    if decoded.regex or decoded.passthrough or rest.stepped then
        return nil
    end
    -- The letters stand for the fallback route's Redirect, Exact paths, Prefixes, and Strict-Transport-Security.
    local parts = {}
    local redirect = rest.redirect
    if redirect then
        parts[1] = "R" .. redirect.status .. (redirect.keepSlash and "/" or "") .. (redirect.withPort and ":" or "")
    end
    for kind, paths in pairs({ E = decoded.exact, P = decoded.prefix }) do
        for path, position in pairs(paths) do
            parts[#parts + 1] = kind .. position .. ":" .. #path .. ":" .. path -- such as "P1:4:/api"
            if #parts > MAX_SHARED_PATHS then
                return nil
            end
        end
    end
    sort(parts)
    return (decoded.hsts and "S" or "") .. concat(decoded.lengths or NONE, ",") .. concat(parts)
end

local function shared_paths(decoded)
    local key = sharing_key(decoded)
    local known = key and known_paths[key]
    local paths = known or build_paths(decoded, _M.build_route)
    if key then
        known_paths[key] = paths
    end
    return paths
end

--- Build a host from its decoded JSON. The result is an array of routes with the fields name and paths.
function _M.build_host(decoded)
    local host = { name = decoded.name, paths = NONE }
    local positions = add_routes(host, decoded)
    renumber(decoded, positions)
    host.paths = shared_paths(decoded)
    return host
end

--- Build a host for `headgate explain`, in which each path has its own route with all pushed fields.
function _M.build_whole_host(decoded)
    local positions = {}
    -- Each lookup by renumber() appends a fresh copy of the route and returns its position.
    setmetatable(positions, { __index = function(_, n)
        local pushed = decoded.routes[n]
        if not pushed then
            return nil
        end
        decoded[#decoded + 1] = _M.build_whole_route(decoded.name, pushed)
        return #decoded
    end })
    renumber(decoded, positions)
    decoded.paths = build_paths(decoded, _M.build_whole_route)
    return decoded
end

--- @tparam table deps has the fields that matching.new() needs, and:
--   hosts     the collection of pushed hosts
--   re_find   works like ngx.re.find
--   re_match  works like ngx.re.match
function _M.new(deps)
    return setmetatable({
        hosts = deps.hosts, re_find = deps.re_find, re_match = deps.re_match,
        -- young, old and count are the cache of hostnames (see cache_host). classes caches the results of in_class().
        young = {}, old = {}, count = 0, rules = matching.new(deps), classes = {},
    }, mt)
end

-- Find a host by its exact name, its wildcard, or the catch-all name. `broken` is true if that host exists but could not be loaded.
local function find_host_uncached(self, name, stamp)
    local host, broken = self.hosts:get(name, stamp)
    if host or broken or name == "" then
        return host, broken
    end
    local dot = find(name, ".", 1, true)
    if dot and dot > 1 then
        host, broken = self.hosts:get("*" .. sub(name, dot), stamp)
        if host or broken then
            return host, broken
        end
    end
    return self.hosts:get("", stamp)
end

-- Cache the host of a name. The cache has two generations: when `young` is full, it replaces `old`.
local function cache_host(self, name, found)
    if self.count >= MAX_NAMES then
        self.old = self.young
        self.young = {}
        self.count = 0
    end
    if not self.young[name] then
        self.count = self.count + 1
    end
    self.young[name] = found
end

--- Find the host that serves a name.
-- @tparam string name lower case, without port and trailing dot ($host)
-- @tparam number stamp identifies the version of the configuration
-- @return[1] table the host
-- @return[2] nil, true if the host exists but could not be loaded
-- @return[3] nil when there is none
function _M:host(name, stamp)
    if #name > MAX_NAME_BYTES or byte(name) == STAR then -- a client must not select a wildcard host by its literal name
        return self.hosts:get("", stamp)
    end
    -- held() finds exact names in the collection's own cache. Caching them here too would allocate a table for
    -- each request once there are more hosts than the cache holds.
    local exact_host = self.hosts:held(name, stamp)
    if exact_host then
        return exact_host
    end
    local found = self.young[name]
    if found and found.stamp == stamp then
        return found.host
    end
    found = self.old[name]
    if found and found.stamp == stamp then
        cache_host(self, name, found)
        return found.host
    end
    local host, broken = find_host_uncached(self, name, stamp)
    if host and host.name ~= name then
        cache_host(self, name, { host = host, stamp = stamp })
    end
    return host, broken
end

--- Return a router whose host() finds only the hosts of one Ingress class.
-- @tparam string|nil class nil for the hosts of the shared addresses
function _M:in_class(class)
    if not class then
        return self
    end
    local router = self.classes[class]
    if not router then
        router = setmetatable({
            hosts = class_hosts(self.hosts, class), young = {}, old = {}, count = 0,
        }, { __index = self })
        self.classes[class] = router
    end
    return router
end

--- Find the host that serves a name on a listener of a Gateway.
-- @tparam string listener its ID
-- @return as host()
function _M:host_on(listener, name, stamp)
    return self.rules:host(listener, name, stamp)
end

--- Test the current request against the route's deny prefixes, which are paths that another rule protects.
-- @tparam table|nil reading another interpretation of the URL to test instead; see deny_prefixes.lua
-- @treturn table|nil a route that rejects the request; nil if no deny prefix matches
function _M:closing(route, path, reading)
    return route.closings and deny_prefixes.find(self.rules, route, path, reading)
end

-- Find the longest prefix. The loop is numeric: LuaJIT compiles an early exit from that, but not
-- from ipairs.
-- @treturn number|nil position of the route
-- @treturn number|nil length of the prefix
local function match_prefix(paths, path)
    local length, lengths = #path, paths.lengths
    for i = 1, #lengths do
        local n = lengths[i]
        if n == length then
            local position = look_up(paths.prefix, path)
            if position then
                return position, n
            end
        elseif n < length and path:byte(n + 1) == SLASH then
            local position = look_up(paths.prefix, path:sub(1, n))
            if position then
                return position, n
            end
        end
    end
end

--- Run one regex of a host.
-- @return the route, the captures, an error, and the entry of paths.regex that has matched; see _M:match
local function run_regex(self, host, regex, path)
    local pattern, route = regex[1], host[regex[2]]
    local found, err
    if route.capturing then
        found, err = self.re_match(path, pattern, REGEX_OPTIONS)
        if found then
            found[PATTERN] = pattern -- a rewrite may have to run the regex again
        end
    else
        local _
        found, _, err = self.re_find(path, pattern, REGEX_OPTIONS)
    end
    if found then
        return route, found, nil, regex
    end
    return nil, nil, err
end

--- Report whether a regex outranks an elder prefix of the given length. Its literal prefix must be longer and must match the path.
-- @tparam string literal the literal prefix of the regex; a trailing "/" also matches the end of the path
local function outranks_prefix(literal, length, path)
    local n = #literal
    if byte(literal, n) == SLASH then
        n = n - 1
    end
    if n <= length then
        return false
    end
    -- For example, the literal "/api/" matches "/api/users", and also "/api" without the slash.
    local expected = literal
    if #path == n then
        expected = sub(literal, 1, n)
    end
    return path:sub(1, #literal) == expected
end

--- Run the regexes of a host that may match, in their order.
-- @tparam number|nil prefix_length the length of the matching prefix in paths.elder, if any; a regex must outrank it
-- @return as match()
local function match_regex(self, host, path, prefix_length)
    local paths = host.paths
    local index = paths.index
    local search = index and regexes.begin(index, path)
    local literal_prefixes = prefix_length and paths.elder.under
    local lower_path = literal_prefixes and path:lower()
    for i = 1, #paths.regex do -- numeric, as in match_prefix()
        -- Without an index, try every regex. With one, ask it for the next regex that may match.
        local position = i
        if index then
            position = regexes.next(search, path, self.re_find, REGEX_OPTIONS)
        end
        if not position then
            return nil
        end
        if not literal_prefixes or outranks_prefix(literal_prefixes[position], prefix_length, lower_path) then
            local route, found, err, regex = run_regex(self, host, paths.regex[position], path)
            -- After an error, going on could hand the request to a route that was not meant for it.
            if route or err then
                return route, found, err, regex
            end
        end
    end
end

--- Match on a host with prefixes that a regex may outrank (paths.elder).
local function match_outrankable(self, host, path)
    local elder = host.paths.elder
    local position = elder.exact and look_up(elder.exact, path)
    if position then
        return host[position]
    end
    local length
    if elder.lengths then
        position, length = match_prefix(elder, path)
    end
    local route, found, err, regex = match_regex(self, host, path, length)
    -- A regex that outranks the matching prefix wins. Otherwise that prefix does, if there is one.
    if route or err or not position then
        return route, found, err, regex
    end
    return host[position]
end

--- Find the route for a path.
-- @tparam table host a result of host()
-- @param path the normalized and decoded path ($uri), as a string or a span (span.lua)
-- @treturn[1] table route
-- @treturn[1] table captures of its regex, if the route rewrites or has filters
-- @treturn[2] nil when there is none
-- @treturn[3] nil, nil, string why a regex could not be run
function _M:match(host, path)
    local paths = host.paths
    local position = paths.exact and look_up(paths.exact, path)
    if not position and paths.lengths then
        position = match_prefix(paths, path)
    end
    if position then
        return host[position]
    end
    if paths.rules then
        return self.rules:match(host, path)
    end
    if paths.elder then
        return match_outrankable(self, host, path)
    end
    if paths.regex then
        return match_regex(self, host, path)
    end
end

--- Return the fallback route for requests that match no path. It has no backend.
-- @treturn table|nil
function _M.rest(_, host)
    return host.paths.rest
end

--- Find the rule for a path, without choosing among its backends.
-- @treturn table|nil the rule, with these fields:
--   type             "exact", "prefix" or "regex"
--   regex            for a regex, a list that begins with the pattern
--   route, captures  the route, and the captures of its regex
--   variants         in place of those two, the weighted routes of a Gateway API rule that has several
-- @treturn string|nil why a regex could not be run
function _M:rule(host, path)
    local paths = host.paths
    if paths.rules then
        return self.rules:rule(host, path)
    end
    local route, captures, err, regex = self:match(host, path)
    if not route then
        return nil, err
    end
    local elder = paths.elder or NONE
    local rule_type = "prefix"
    if regex then
        rule_type = "regex"
    elseif look_up(paths.exact or NONE, path) or look_up(elder.exact or NONE, path) then
        rule_type = "exact"
    end
    return { type = rule_type, regex = regex, route = route, captures = captures }, err
end

--- List the hosts whose rules may serve a request for a host, in their order.
-- @treturn table
-- @treturn boolean|nil true if the next host in the list could not be loaded
function _M:chain(host)
    if host.paths.rules then
        return self.rules:chain(host)
    end
    return { host }
end

--- Return a view of this router that uses the given functions, in place of deps.re_find and deps.re_match, to run the regexes of paths.
function _M:with_regexes(re_find, re_match)
    return setmetatable({
        re_find = re_find, re_match = re_match,
        rules = setmetatable({ path_find = re_find }, { __index = self.rules }),
    }, { __index = self })
end

return _M

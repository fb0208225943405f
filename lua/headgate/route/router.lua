--- Finds the route of a request. It tries the exact host, the one-label wildcard, then any host;
-- and the exact path, the longest prefix, then the regexes in order. On a host with regexes, older
-- paths ("elder" on the wire) keep their requests, unless a regex has a longer literal beginning.
-- Values from objects are only compared, or compiled as one regex each.
local checks = require "headgate.route.protection.checks"
local class_hosts = require("headgate.route.class").hosts
local closings = require "headgate.route.protection.deny_prefixes"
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
-- Names of requests are chosen by clients: what is remembered of them is bounded.
local MAX_NAMES = 4096
local MAX_NAME_BYTES = 253
-- The fields of a pushed route that requests read, beside its backends and source.
local FIELDS = {
    "unavailable", "bounds", "redirect", "rewrite", "policy", "maxBody", "profile", "pool",
    "cookiePath", "peerHost", "noLog", "clients", "origin", "steps", "optional", "to_https",
    "mustBuffer", "fixedTimeout",
    "capturing", "made_by", "invalid", "inline", "checks",
    "traceOn", "traceOff", "traceTrust", "traceName", "closings",
}
local PATTERN, REGEX_OPTIONS = rewrite.PATTERN, rewrite.REGEX_OPTIONS

--- Unwrap a restricted route. It is pushed inside an unavailable one, which is all that older
-- releases read. It keeps the field unavailable, so that other routes need only that one test.
local function opened(pushed)
    local guarded = pushed.guarded or pushed.stepped
    if not guarded then
        pushed.capturing = pushed.rewrite and true
        return pushed
    end
    guarded.source, guarded.unavailable = pushed.source, "guarded"
    guarded.capturing = (guarded.rewrite or guarded.steps) and true
    guarded.made_by = guarded.steps and pushed.source
    if guarded.steps and guarded.redirect then
        -- Some filters run before the redirect, so filters.lua sends it.
        guarded.to_https, guarded.redirect = guarded.redirect, nil
    end
    return guarded
end

--- Prepare a pushed route. One with deny prefixes is marked as restricted, as in opened().
local function prepare(pushed)
    local route = opened(pushed)
    if pushed.closings then
        route.closings = closings.build(pushed.closings)
        route.unavailable = route.unavailable or "guarded"
    end
    route.checks = route.unavailable == "guarded" and checks.build(route) or nil
    if #(route.backends or NONE) > 1 then
        route.bounds = split.bounds(#route.backends, route.weights)
    end
    return route
end

--- Keep only the fields that requests need, to save memory.
local function slim(name, decoded)
    local backends = decoded.backends or NONE
    local route = { label = metrics.label(name, decoded.source), backend = backends[1] }
    if #backends > 1 then
        route.backend, route.backends = nil, backends
    end
    for _, field in ipairs(FIELDS) do
        if decoded[field] ~= nil then
            route[field] = decoded[field]
        end
    end
    return route
end

--- Make what requests need of a pushed route.
function _M.build_route(name, pushed)
    return slim(name, prepare(pushed))
end

--- Make a route that holds all that was pushed.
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

local function equal(a, b)
    if a.label ~= b.label or a.backend ~= b.backend or a.backends or b.backends then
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

-- Only this many are compared, because a host may have thousands.
local LOOKED_AT = 32

--- @treturn number|nil the position of an equal route in a list
local function find_equal(routes, route)
    for i = #routes, max(1, #routes - LOOKED_AT + 1), -1 do
        if equal(routes[i], route) then
            return i
        end
    end
end

--- Put each of the different routes into a host once: paths of an Ingress mostly lead to one
-- place. (Redirects and rewrites are tables: those are never equal.)
-- @treturn table the new position of each pushed route, by its number
local function add_routes(host, decoded)
    local places = {}
    for i, pushed in ipairs(decoded.routes) do
        local route = _M.build_route(decoded.name, pushed)
        local place = find_equal(host, route)
        if not place then
            place = #host + 1
            host[place] = route
        end
        places[i] = place
    end
    return places
end

--- Replace the numbers of routes behind the paths of a decoded host.
local function renumber(decoded, places)
    local elder = decoded.elder or NONE
    for _, paths in ipairs({
        decoded.exact or NONE, decoded.prefix or NONE, elder.exact or NONE, elder.prefix or NONE,
    }) do
        for path, n in pairs(paths) do
            paths[path] = places[n] or error("a path names a route that is missing")
        end
    end
    for _, r in ipairs(decoded.regex or NONE) do
        r[2] = places[r[2]] or error("a regex names a route that is missing")
    end
end

--- The indexes that lead from paths to the positions of routes. hsts takes no extra memory here.
-- @tparam function build makes the route for the rest of the host
local function paths_of(decoded, build)
    local paths = {
        exact = decoded.exact, prefix = decoded.prefix, lengths = decoded.lengths,
        regex = decoded.regex, elder = decoded.elder, hsts = decoded.hsts,
        index = regexes.index(decoded.regex), passthrough = decoded.passthrough,
    }
    if decoded.rest then -- a ninth field above would double the table of every host
        paths.rest = build(decoded.name, decoded.rest)
        paths.rest.rest = true
    end
    return paths
end

-- Indexes that hosts share: most have only "/", or come from one template.
local known_paths = setmetatable({}, { __mode = "v" })
-- Larger indexes are not shared, because they are rarely equal.
local MOST_SHARED = 32

--- Make a key for the paths of a host. It holds each path with its length, so it is unique.
-- @treturn string|nil nil: they are not to be shared
local function name_of(decoded)
    local rest = decoded.rest or NONE
    if decoded.regex or decoded.passthrough or rest.stepped then
        return nil
    end
    local parts, to = {}, rest.redirect
    if to then
        parts[1] = "R" .. to.status .. (to.keepSlash and "/" or "") .. (to.withPort and ":" or "")
    end
    for kind, paths in pairs({ E = decoded.exact, P = decoded.prefix }) do
        for path, place in pairs(paths) do
            parts[#parts + 1] = kind .. place .. ":" .. #path .. ":" .. path
            if #parts > MOST_SHARED then
                return nil
            end
        end
    end
    sort(parts)
    return (decoded.hsts and "S" or "") .. concat(decoded.lengths or NONE, ",") .. concat(parts)
end

local function shared_paths(decoded)
    local name = name_of(decoded)
    local paths = name and known_paths[name] or paths_of(decoded, _M.build_route)
    if name then
        known_paths[name] = paths
    end
    return paths
end

--- Make the host that match reads from a decoded one: its routes in a list, its name, and paths.
-- The build function of state:kind("host").
function _M.build_host(decoded)
    local host = { name = decoded.name, paths = NONE }
    renumber(decoded, add_routes(host, decoded))
    host.paths = shared_paths(decoded)
    return host
end

--- Make a host for explain, in which each path has its own route with all pushed fields. It is a
-- build function of state:kind("host"), too.
function _M.build_whole_host(decoded)
    local places = {}
    setmetatable(places, { __index = function(_, n)
        local pushed = decoded.routes[n]
        if not pushed then
            return nil
        end
        decoded[#decoded + 1] = _M.build_whole_route(decoded.name, pushed)
        return #decoded
    end })
    renumber(decoded, places)
    decoded.paths = paths_of(decoded, _M.build_whole_route)
    return decoded
end

--- @tparam table o hosts: state:kind("host", build_host); re_find, re_match: of regex.lua; and what
--   matching.new() takes
function _M.new(o)
    return setmetatable({
        hosts = o.hosts, re_find = o.re_find, re_match = o.re_match,
        young = {}, old = {}, count = 0, rules = matching.new(o), classes = {},
    }, mt)
end

local function lookup(self, name, stamp)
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

local function remember(self, name, found)
    if self.count >= MAX_NAMES then
        self.old, self.young, self.count = self.young, {}, 0
    end
    if not self.young[name] then
        self.count = self.count + 1
    end
    self.young[name] = found
end

--- Find the host that serves a name.
-- @tparam string name lower case, without port and trailing dot ($host)
-- @tparam number stamp of state:stamp()
-- @return[1] table the host
-- @return[2] nil, true when there is one that cannot be used
-- @return[3] nil when there is none
function _M:host(name, stamp)
    if #name > MAX_NAME_BYTES or byte(name) == 42 then -- "*": no client's name is a wildcard
        return self.hosts:get("", stamp)
    end
    -- Exact names are found in the collection itself. Caching them here would allocate a table for
    -- each request once there are more hosts than the cache holds.
    local held = self.hosts:held(name, stamp)
    if held then
        return held
    end
    local found = self.young[name]
    if found and found.stamp == stamp then
        return found.host
    end
    found = self.old[name]
    if found and found.stamp == stamp then
        remember(self, name, found)
        return found.host
    end
    local host, broken = lookup(self, name, stamp)
    if host and host.name ~= name then
        remember(self, name, { host = host, stamp = stamp })
    end
    return host, broken
end

--- Give a router whose host() finds only the hosts of one Ingress class.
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

--- Find out whether the current request is among those that a route must not serve.
-- @tparam table|nil reading see deny_prefixes.lua
-- @treturn table|nil the closed route that takes its place
function _M:closing(route, path, reading)
    return route.closings and closings.find(self.rules, route, path, reading)
end

-- Find the longest prefix. The loop is numeric: LuaJIT compiles an early exit from that, but not
-- from ipairs.
-- @treturn number|nil place of the route
-- @treturn number|nil length of the prefix
local function match_prefix(paths, path)
    local length, lengths = #path, paths.lengths
    for i = 1, #lengths do
        local n = lengths[i]
        if n == length then
            local place = look_up(paths.prefix, path)
            if place then
                return place, n
            end
        elseif n < length and path:byte(n + 1) == SLASH then
            local place = look_up(paths.prefix, path:sub(1, n))
            if place then
                return place, n
            end
        end
    end
end

--- Run one regex of a host.
-- @return as match()
local function run(self, host, regex, path)
    local pattern, route = regex[1], host[regex[2]]
    local found, err
    if route.capturing then
        found, err = self.re_match(path, pattern, REGEX_OPTIONS)
        if found then
            found[PATTERN] = pattern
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

--- May a regex take a path from the older prefix of that length? Its literal beginning must be
-- longer.
-- @tparam string under a "/" at its end stands for the end of the path, too
local function goes_before(under, length, path)
    local n = #under
    if byte(under, n) == SLASH then
        n = n - 1
    end
    return n > length and path:sub(1, #under) == (#path == n and sub(under, 1, n) or under)
end

--- Run the regexes of a host that may match, in their order.
-- @tparam number|nil length of the older prefix that has the path unless a regex goes before it
-- @return as match()
local function match_regex(self, host, path, length)
    local paths = host.paths
    local index = paths.index
    local lists = index and regexes.begin(index, path)
    local under = length and paths.elder.under
    local compared = under and path:lower()
    for i = 1, #paths.regex do -- numeric, as in match_prefix()
        local place = not index and i or regexes.next(lists, path, self.re_find, REGEX_OPTIONS)
        if not place then
            return nil
        end
        if not under or goes_before(under[place], length, compared) then
            local route, found, err, regex = run(self, host, paths.regex[place], path)
            -- After an error, going on could hand the request to a route that was not meant for it.
            if route or err then
                return route, found, err, regex
            end
        end
    end
end

--- Match on a host whose older paths take precedence over regexes.
local function match_older(self, host, path)
    local elder = host.paths.elder
    local place, length = elder.exact and look_up(elder.exact, path), nil
    if place then
        return host[place]
    end
    if elder.lengths then
        place, length = match_prefix(elder, path)
    end
    local route, found, err, regex = match_regex(self, host, path, length)
    if route or err or not place then
        return route, found, err, regex
    end
    return host[place]
end

--- Find the route for a path.
-- @tparam table host of host()
-- @param path text (span.lua), normalised and decoded ($uri)
-- @treturn[1] table route
-- @treturn[1] table captures of its regex, if the route rewrites or has filters
-- @treturn[2] nil when there is none
-- @treturn[3] nil, nil, string why a regex could not be run
function _M:match(host, path)
    local paths = host.paths
    local place = paths.exact and look_up(paths.exact, path)
        or paths.lengths and match_prefix(paths, path)
    if place then
        return host[place]
    end
    if paths.rules then
        return self.rules:match(host, path)
    end
    if paths.elder then
        return match_older(self, host, path)
    end
    if paths.regex then
        return match_regex(self, host, path)
    end
end

--- Find the route for what match() finds none for. It has no backend.
-- @treturn table|nil
function _M.rest(_, host)
    return host.paths.rest
end

--- Find the rule for a path, without choosing among its backends.
-- @treturn table|nil type: "exact", "prefix" or "regex"; regex: a list that begins with the
--   pattern; route and captures, or variants
-- @treturn string|nil why a regex could not be run
function _M:rule(host, path)
    local paths = host.paths
    if paths.rules then
        return self.rules:rule(host, path)
    end
    local route, captures, err, regex = self:match(host, path)
    local exact = look_up(paths.exact or NONE, path)
        or look_up((paths.elder or NONE).exact or NONE, path)
    return route and {
        type = regex and "regex" or exact and "exact" or "prefix",
        regex = regex, route = route, captures = captures,
    }, err
end

--- List the hosts whose rules may serve a request for a host, in their order.
-- @treturn table
-- @treturn boolean|nil true if a further one cannot be used
function _M:chain(host)
    if host.paths.rules then
        return self.rules:chain(host)
    end
    return { host }
end

--- Make a router that runs the regexes of paths with other functions.
function _M:with_regexes(re_find, re_match)
    return setmetatable({
        re_find = re_find, re_match = re_match,
        rules = setmetatable({ path_find = re_find }, { __index = self.rules }),
    }, { __index = self })
end

return _M

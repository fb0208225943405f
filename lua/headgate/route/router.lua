--- Builds virtual hosts from the daemon's JSON, and finds the route of a request.
--
-- To find the host, the router tries the exact name, then the wildcard for the first label (*.shop.test for www.shop.test), and then the
-- catch-all host "". To find the route, it normally tries an exact path, then the longest prefix, and then the regexes in order. User input
-- is only compared or compiled as a regex, never run as code.
--
-- A host is an array of routes, and host.paths leads from a path to a position in that array. For example:
--
--   { login_route, shop_route, api_route, name = "shop.test", paths = {
--       exact = { ["/login"] = 1 },
--       prefix = { ["/static"] = 2, ["/cart"] = 2 }, lengths = { 7, 5 }, -- the lengths of the prefixes, longest first
--       regex = { { "^/api/v[12]", 3 } },
--   } }
--
-- There is one exception to that order: a regex "outranks" a prefix if it is more specific. For example, the regex "/api/v[12]" outranks
-- the prefix "/api", so it gets /api/v1, while the prefix keeps /api/docs. The daemon puts a prefix such as "/api" into
-- paths.outrankable.prefix instead of paths.prefix. Those prefixes are tried last, together with the regexes.
--
-- In the code, `decoded` is a host and `pushed` is a route, both as they come from the daemon's JSON. There, the routes are numbered by
-- their index in decoded.routes.
local checks = require "headgate.route.protection.checks"
local class_hosts = require("headgate.route.class").hosts
local deny_prefixes = require "headgate.route.protection.deny_prefixes"
local series_label = require "headgate.telemetry.series_label"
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
-- Clients choose the hostnames, so the cache of hosts needs limits.
local MAX_NAMES = 4096
local MAX_NAME_BYTES = 253
-- The fields of a route that other modules read while they serve a request. A field that is missing from this list is dropped, except for
-- the backends and the metrics label.
local FIELDS = {
    "unavailable", "bounds", "redirect", "rewrite", "policy", "maxBody", "profile", "pool",
    "cookiePath", "peerHost", "noLog", "clients", "origin", "steps", "optional", "to_https",
    "mustBuffer", "fixedTimeout",
    "needs_captures", "made_by", "invalid", "inline", "checks",
    "traceOn", "traceOff", "traceTrust", "traceName", "closings", "foreign",
}
local PATTERN, REGEX_OPTIONS = rewrite.PATTERN, rewrite.REGEX_OPTIONS

-- route.unavailable has three values. One field covers both special cases, so that an ordinary request needs only one test:
--   nil      an ordinary route
--   true     a route that rejects all requests
--   GUARDED  a working route that must first run access checks or filters
local GUARDED = "guarded"

--- Two kinds of routes arrive in a wrapper:
--   { unavailable = true, guarded = {...} }  a route with an IP allow-list
--   { unavailable = true, stepped = {...} }  a route with filters
-- A worker that cannot enforce these sees only `unavailable`, and so fails closed.
local function unwrap_route(pushed)
    local route = pushed.guarded or pushed.stepped
    if not route then
        pushed.needs_captures = pushed.rewrite and true -- a rewrite may use the capture groups of the path's regex
        return pushed
    end
    local has_filters = route.steps
    route.unavailable = GUARDED
    route.source = pushed.source
    route.needs_captures = (route.rewrite or has_filters) and true
    -- compact_route drops `source` to save memory. Filters need it, so keep it for them under the name made_by.
    route.made_by = has_filters and pushed.source
    if has_filters and route.redirect then
        -- The request handler would send the redirect to HTTPS at once, but some filters must run first. So move it to route.to_https,
        -- which filters.lua sends after those filters.
        route.to_https = route.redirect
        route.redirect = nil
    end
    return route
end

local function prepare(pushed)
    local route = unwrap_route(pushed)
    route.foreign = pushed.foreign
    if pushed.closings then
        route.closings = deny_prefixes.build(pushed.closings)
        route.unavailable = route.unavailable or GUARDED
    end
    route.checks = route.unavailable == GUARDED and checks.build(route) or nil
    if #(route.backends or NONE) > 1 then
        route.bounds = split.bounds(#route.backends, route.weights)
    end
    return route
end

--- To save memory, the copy has only the fields that requests need, and either one `backend` or a list of `backends`.
local function compact_route(hostname, full_route)
    local backends = full_route.backends or NONE
    local route = { label = series_label.label(hostname, full_route.source), backend = backends[1] }
    if #backends > 1 then
        route.backends = backends
        route.backend = nil
    end
    for _, field in ipairs(FIELDS) do
        if full_route[field] ~= nil then
            route[field] = full_route[field]
        end
    end
    return route
end

function _M.build_route(name, pushed)
    return compact_route(name, prepare(pushed))
end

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

local function find_equal(routes, route)
    for i = #routes, max(1, #routes - MAX_COMPARED + 1), -1 do
        if routes_equal(routes[i], route) then
            return i
        end
    end
end

--- Equal routes are merged, because most paths of an Ingress lead to the same backend. Routes with redirects or rewrites are never merged,
-- because those fields are tables, which compare by identity.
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

--- Replace the route numbers in the paths of the JSON by positions in the built host. The two can differ, because equal routes are merged.
-- @tparam function position_of takes a route's number, and returns its position. It is called once per path.
local function renumber(decoded, position_of)
    local outrankable = decoded.elder or NONE -- "elder" is the JSON name of the paths that a regex may outrank
    for _, paths in ipairs({
        decoded.exact or NONE, decoded.prefix or NONE, outrankable.exact or NONE, outrankable.prefix or NONE,
    }) do
        for path, route_number in pairs(paths) do
            paths[path] = position_of(route_number) or error("a path names a route that is missing")
        end
    end
    for _, regex in ipairs(decoded.regex or NONE) do
        regex[2] = position_of(regex[2]) -- an entry is { pattern, route number, ... }
            or error("a regex names a route that is missing")
    end
end

--- host.paths also holds the host's flags hsts and passthrough, because it has unused slots for them.
-- @tparam function build_route builds paths.rest, the fallback route for requests that match no path
local function build_paths(decoded, build_route)
    local paths = {
        exact = decoded.exact, prefix = decoded.prefix, lengths = decoded.lengths,
        regex = decoded.regex, outrankable = decoded.elder, hsts = decoded.hsts,
        index = regexes.index(decoded.regex),
        passthrough = decoded.passthrough,
    }
    -- The constructor above has eight fields. LuaJIT sizes tables in powers of two, so a ninth would double the table of every host. That
    -- is why `rest` is added separately, and only where it is needed.
    if decoded.rest then
        local fallback_route = build_route(decoded.name, decoded.rest)
        fallback_route.rest = true
        paths.rest = fallback_route
    end
    return paths
end

-- Hosts with equal paths share one `paths` table, even if their routes differ, because the table holds positions instead of routes. Sharing
-- is common: most hosts have only "/", or were created from the same template.
local paths_by_sharing_key = setmetatable({}, { __mode = "v" })
-- Larger tables are not shared, because they are rarely equal.
local MAX_SHARED_PATHS = 32

--- Serialize everything that build_paths uses, so that two hosts get the same key only if they can share the result.
-- @treturn string|nil nil if the paths must not be shared
local function sharing_key(decoded)
    local fallback_route = decoded.rest or NONE
    local fallback_has_filters = fallback_route.stepped
    if decoded.regex or decoded.passthrough or fallback_has_filters then
        return nil
    end
    -- Each part of the key starts with a letter: R for the fallback route's redirect, E for an exact path, P for a prefix, and S for
    -- Strict-Transport-Security (hsts).
    local parts = {}
    local redirect = fallback_route.redirect
    if redirect then
        parts[1] = "R" .. redirect.status .. (redirect.keepSlash and "/" or "") .. (redirect.withPort and ":" or "")
    end
    for kind, paths in pairs({ E = decoded.exact, P = decoded.prefix }) do
        for path, position in pairs(paths) do
            parts[#parts + 1] = kind .. position .. ":" .. #path .. ":" .. path -- "P1:4:/api" is the prefix "/api", leading to route 1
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
    local known = key and paths_by_sharing_key[key]
    local paths = known or build_paths(decoded, _M.build_route)
    if key then
        paths_by_sharing_key[key] = paths
    end
    return paths
end

function _M.build_host(decoded)
    local host = { name = decoded.name, paths = NONE }
    local positions = add_routes(host, decoded)
    renumber(decoded, function(route_number) return positions[route_number] end)
    host.paths = shared_paths(decoded)
    return host
end

--- Build a host for `headgate explain`, in which each path has its own route with all pushed fields.
function _M.build_whole_host(decoded)
    local host = decoded
    local function append_copy_of_route(route_number)
        local pushed = decoded.routes[route_number]
        if not pushed then
            return nil
        end
        host[#host + 1] = _M.build_whole_route(decoded.name, pushed)
        return #host
    end
    renumber(decoded, append_copy_of_route)
    host.paths = build_paths(decoded, _M.build_whole_route)
    return host
end

function _M.new(deps)
    return setmetatable({
        hosts = deps.hosts, re_find = deps.re_find, re_match = deps.re_match,
        young = {}, old = {}, young_count = 0,
        gateway_api = matching.new(deps),
        routers_by_class = {},
    }, mt)
end

local function find_host_uncached(self, name, config_version)
    local host, load_failed = self.hosts:get(name, config_version)
    if host or load_failed or name == "" then
        return host, load_failed
    end
    local dot = find(name, ".", 1, true)
    if dot and dot > 1 then
        host, load_failed = self.hosts:get("*" .. sub(name, dot), config_version)
        if host or load_failed then
            return host, load_failed
        end
    end
    return self.hosts:get("", config_version)
end

-- `entry` is { host, config_version }. The cache has two generations, so that it can forget unused names cheaply: when `young` is full, it
-- replaces `old`. A name that is found in `old` is cached in `young` again.
local function cache_host(self, name, entry)
    if self.young_count >= MAX_NAMES then
        self.old = self.young
        self.young = {}
        self.young_count = 0
    end
    if not self.young[name] then
        self.young_count = self.young_count + 1
    end
    self.young[name] = entry
end

--- @tparam string name lower case, without port and trailing dot ($host)
-- @return[1] table the host
-- @return[2] nil, true if the host exists but could not be loaded
function _M:host(name, config_version)
    if #name > MAX_NAME_BYTES or byte(name) == STAR then -- a client must not select a wildcard host by its literal name
        return self.hosts:get("", config_version)
    end
    -- The collection of hosts has its own cache for exact names, which get_if_cached() reads. So the router's cache only needs the names
    -- that a wildcard or the catch-all host serves.
    local exact_host = self.hosts:get_if_cached(name, config_version)
    if exact_host then
        return exact_host
    end
    local cache_entry = self.young[name]
    if cache_entry and cache_entry.config_version == config_version then
        return cache_entry.host
    end
    cache_entry = self.old[name]
    if cache_entry and cache_entry.config_version == config_version then
        cache_host(self, name, cache_entry)
        return cache_entry.host
    end
    local host, load_failed = find_host_uncached(self, name, config_version)
    if host and host.name ~= name then
        cache_host(self, name, { host = host, config_version = config_version })
    end
    return host, load_failed
end

--- @tparam string|nil class the name of a class that has IP addresses of its own; nil for all other hosts
function _M:in_class(class)
    if not class then
        return self
    end
    local router = self.routers_by_class[class]
    if not router then
        router = setmetatable({
            hosts = class_hosts(self.hosts, class), young = {}, old = {}, young_count = 0,
        }, { __index = self })
        self.routers_by_class[class] = router
    end
    return router
end

function _M:host_on(listener, name, config_version)
    return self.gateway_api:host(listener, name, config_version)
end

--- @tparam table|nil reading the URL as some backend might read it, to test in place of the request's own URL; see deny_prefixes.lua
-- @treturn table|nil a route that rejects the request; nil if no deny prefix matches
function _M:closing(route, path, reading)
    return route.closings and deny_prefixes.find(self.gateway_api, route, path, reading)
end

-- The loop is numeric, because LuaJIT compiles an early exit from such a loop, but not from ipairs.
-- @treturn number|nil position of the route
-- @treturn number|nil length of the prefix
local function match_prefix(paths, path)
    local path_length, lengths = #path, paths.lengths
    for i = 1, #lengths do
        local prefix_length = lengths[i]
        if prefix_length == path_length then
            local position = look_up(paths.prefix, path)
            if position then
                return position, prefix_length
            end
        elseif prefix_length < path_length and path:byte(prefix_length + 1) == SLASH then
            local position = look_up(paths.prefix, path:sub(1, prefix_length))
            if position then
                return position, prefix_length
            end
        end
    end
end

local function run_regex(self, host, regex, path)
    local pattern, route = regex[1], host[regex[2]]
    local found, err
    if route.needs_captures then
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

--- `literal` is the literal text at the start of the regex, such as "/api/v" for "/api/v[12]".
local function outranks_prefix(literal, prefix_length, path)
    local length_without_slash = #literal
    if byte(literal, length_without_slash) == SLASH then
        length_without_slash = length_without_slash - 1
    end
    if length_without_slash <= prefix_length then
        return false
    end
    -- The path may also be the literal without its trailing slash.
    local expected = literal
    if #path == length_without_slash then
        expected = sub(literal, 1, length_without_slash)
    end
    return path:sub(1, #literal) == expected
end

--- @tparam number|nil prefix_length the length of the prefix in paths.outrankable that matches the path, if there is one. Only the regexes
-- that outrank this prefix are run.
local function match_regex(self, host, path, prefix_length)
    local paths = host.paths
    local index = paths.index
    local search = index and regexes.begin(index, path)
    local literal_prefixes = prefix_length and paths.outrankable.under
    local lower_path = literal_prefixes and path:lower() -- the regexes ignore case
    for i = 1, #paths.regex do -- numeric, so that LuaJIT compiles the early exit
        local regex_number = i
        if index then
            regex_number = regexes.next(search, path, self.re_find, REGEX_OPTIONS)
        end
        if not regex_number then
            return nil
        end
        local may_win = not literal_prefixes or outranks_prefix(literal_prefixes[regex_number], prefix_length, lower_path)
        if may_win then
            local route, captures, err, regex = run_regex(self, host, paths.regex[regex_number], path)
            -- After an error, going on could hand the request to a route that was not meant for it.
            if route or err then
                return route, captures, err, regex
            end
        end
    end
end

local function match_outrankable(self, host, path)
    local outrankable = host.paths.outrankable
    local position = outrankable.exact and look_up(outrankable.exact, path)
    if position then
        return host[position]
    end
    local prefix_length
    if outrankable.lengths then
        position, prefix_length = match_prefix(outrankable, path)
    end
    local route, captures, err, regex = match_regex(self, host, path, prefix_length)
    if route or err or not position then
        return route, captures, err, regex
    end
    return host[position]
end

--- @param path the normalized and decoded path ($uri), as a string or a span (span.lua)
-- @treturn[1] table route
-- @treturn[1] table captures of its regex, if the route rewrites or has filters. After a regex match, a fourth result is the matching entry
--   of paths.regex.
-- @treturn[2] nil when there is none
-- @treturn[3] nil, nil, string why a regex could not be run
function _M:match(host, path)
    local paths = host.paths
    local position = paths.exact and look_up(paths.exact, path)
    if not position and paths.lengths then
        position = match_prefix(paths, path)
    end
    -- This match is final. No regex outranks a prefix in paths.prefix. And if "/a" is in paths.prefix, then so is every longer prefix such
    -- as "/a/b", because a regex that outranked "/a/b" would outrank "/a" too.
    if position then
        return host[position]
    end
    if paths.rules then -- only Gateway API hosts have rules
        return self.gateway_api:match(host, path)
    end
    if paths.outrankable then
        return match_outrankable(self, host, path)
    end
    if paths.regex then
        return match_regex(self, host, path)
    end
end

function _M.rest(_, host)
    return host.paths.rest
end

--- @treturn table|nil the rule, with these fields:
--   type             "exact", "prefix" or "regex"
--   regex            for a regex, a list that begins with the pattern
--   route, captures  the route, and the captures of its regex
--   variants         in place of those two, the weighted routes of a Gateway API rule that has several
-- @treturn string|nil why a regex could not be run
function _M:rule(host, path)
    local paths = host.paths
    if paths.rules then
        return self.gateway_api:rule(host, path)
    end
    local route, captures, err, matched_regex = self:match(host, path)
    if not route then
        return nil, err
    end
    local outrankable = paths.outrankable or NONE
    local rule_type = "prefix"
    if matched_regex then
        rule_type = "regex"
    elseif look_up(paths.exact or NONE, path) or look_up(outrankable.exact or NONE, path) then
        rule_type = "exact"
    end
    return { type = rule_type, regex = matched_regex, route = route, captures = captures }, err
end

--- @tparam table rule what _M:rule(host, path) has returned, with the type "prefix"
function _M.prefix_length(host, rule, path)
    if rule.path then -- only the rules of Gateway API have it
        return #rule.path
    end
    local paths = host.paths
    return paths.lengths and select(2, match_prefix(paths, path)) or select(2, match_prefix(paths.outrankable, path))
end

--- List the hosts whose rules may serve a request for a host, in their order. In Gateway API, a request that matches no rule of its host
-- goes on to less specific hosts, such as *.shop.test. An Ingress host stands alone.
-- @treturn boolean|nil true if the next host in the list could not be loaded
function _M:chain(host)
    if host.paths.rules then
        return self.gateway_api:chain(host)
    end
    return { host }
end

function _M:with_regexes(re_find, re_match)
    return setmetatable({
        re_find = re_find, re_match = re_match,
        gateway_api = setmetatable({ path_find = re_find }, { __index = self.gateway_api }),
    }, { __index = self })
end

return _M

--- Finds the route of a request on a Gateway API listener. Hostnames are tried from the most to the least specific, until one has a
-- matching rule: a.example.com, then *.example.com, then *.com, then the catch-all host, whose name is "".
--
-- A host is an array of rules, which the daemon has sorted by precedence, so the matching rule with the lowest position wins.
-- matching/hosts.lua builds it, and adds these fields:
--   exact, prefix  map a path to the position of its first rule
--   lengths        the lengths of the prefixes, the longest first
--   root           the position of the first rule for the prefix "/"
--   same_path      maps the position of such a first rule to the positions of the other rules for that path
--   regex          a list of { pattern, position }
--   paths.exact    maps a path that a filter serves itself to the position of its route
--
-- A rule's `holds` function, if any, tests its other conditions, such as headers. A host is "broken" if it exists but could not be
-- loaded. `stamp` identifies the version of the configuration. A path may be a span of nginx's memory instead of a Lua string,
-- so look_up(table, path) stands in for table[path].
local look_up = require("headgate.ffi.span").look_up
local regexes = require "headgate.route.regexes"
local REGEX_OPTIONS = require("headgate.route.matching.conditions").REGEX_OPTIONS
local split = require "headgate.route.split"

local byte, find, sub = string.byte, string.find, string.sub

local _M = {}
local mt = { __index = _M }

local SLASH = byte("/")
-- Clients control the hostnames, so the cache of lookups needs limits.
local MAX_NAMES = 32768
local MAX_NAME_BYTES = 253

--- @tparam table deps
--   hosts     the collection of pushed hosts, with IDs of the form "hostname/listener"
--   re_find   works like ngx.re.find
--   get       reads an nginx variable
--   args      returns the query parameters; see ffi/query.lua
--   random    works like math.random
--   sessions  picks the backend of a sticky session; see upstream/affinity/sessions.lua
function _M.new(deps)
    return setmetatable({
        hosts = deps.hosts, get = deps.get, args = deps.args, random = deps.random, sessions = deps.sessions,
        -- Path regexes have their own field, so that router.lua can replace the function for them alone.
        re_find = deps.re_find, path_find = deps.re_find,
        -- The cache of host(): names[listener][hostname], its number of entries, and the version for which it is valid.
        names = {}, count = 0, stamp = 0,
        -- Scratch state of the current request: the last header that a condition has read and its value, the parsed query, and the
        -- message of an error. Requests can share it, because no other request runs during a match.
        header = false, value = false, query = false, failure = false,
    }, mt)
end

--- Find the most specific wildcard host whose suffix starts at or after byte `from` of the name. Falls back to the catch-all host.
local function find_wildcard_host(self, listener, name, from)
    local dot = find(name, ".", from, true)
    while dot do
        local host, broken = self.hosts:get("*" .. sub(name, dot) .. "/" .. listener, self.stamp)
        if host or broken then
            return host, broken
        end
        dot = find(name, ".", dot + 1, true)
    end
    return self.hosts:get("/" .. listener, self.stamp)
end

local function find_and_cache_host(self, listener, name, stamp)
    if self.stamp ~= stamp or self.count >= MAX_NAMES then
        self.names = {}
        self.count = 0
        self.stamp = stamp
    end
    if #name > MAX_NAME_BYTES then
        -- The name is too long to be a hostname, but a wildcard can still match its end. Do not cache it.
        return find_wildcard_host(self, listener, name, #name - MAX_NAME_BYTES + 1)
    end
    local host, broken = self.hosts:get(name .. "/" .. listener, stamp)
    if not host and not broken then
        -- Start at byte 2, because a wildcard stands for at least one character.
        host, broken = find_wildcard_host(self, listener, name, 2)
    end
    if host then
        local names = self.names[listener] or {}
        names[name] = host
        self.names[listener] = names
        self.count = self.count + 1
    end
    return host, broken
end

--- Find the most specific host of a listener for a name.
-- @return the host, or nil; and whether the host is broken
function _M:host(listener, name, stamp)
    local names = self.stamp == stamp and self.names[listener]
    local host = names and names[name]
    if host then
        return host
    end
    return find_and_cache_host(self, listener, name, stamp)
end

--- Return the next less specific host, and whether it is broken. The result is cached in the host until the configuration changes.
local function next_wider_host(self, host)
    if host.wider_stamp ~= self.stamp and host.name ~= "" then
        -- Skip the "*." of a wildcard host, or the search would find that same host again. Otherwise skip one character.
        local from = sub(host.name, 1, 1) == "*" and 3 or 2
        host.wider, host.wider_broken = find_wildcard_host(self, host.listener, host.name, from)
        host.wider_stamp = self.stamp
    end
    return host.wider, host.wider_broken
end

--- Among the rules with the same path as the rule at `position`, return the position of the first whose conditions hold.
-- Return nil if there is no such rule, or if `position` is nil.
local function first_matching(self, host, position)
    local holds = position and host[position].holds
    if not holds or holds(self) then
        return position
    end
    local same_path = host.same_path and host.same_path[position]
    if not same_path then
        return nil
    end
    for i = 1, #same_path do
        holds = host[same_path[i]].holds
        if not holds or holds(self) then
            return same_path[i]
        end
    end
    return nil
end

-- Return the position of the rule with the longest matching prefix. A prefix matches whole segments: "/a" matches "/a/b", not "/ab".
local function match_prefix(self, host, path)
    local path_length, lengths = #path, host.lengths
    for i = 1, #lengths do
        local prefix_length = lengths[i]
        local slash_follows = prefix_length < path_length and path:byte(prefix_length + 1) == SLASH
        if slash_follows or prefix_length == path_length then
            local first_position = look_up(host.prefix, path:sub(1, prefix_length))
            local position = first_matching(self, host, first_position)
            if position then
                return position
            end
        end
    end
    return nil
end

--- Return the position of the first matching regex rule that precedes position `best`, or else `best`.
local function match_regex(self, host, path, best)
    -- A host with many regexes has an index, which skips the regexes that cannot match. Without an index, try each in turn.
    local list, index = host.regex, host.index
    local search = index and regexes.begin(index, path)
    for i = 1, #list do
        local candidate = i
        if index then
            candidate = regexes.next(search, path, self.path_find, REGEX_OPTIONS)
        end
        local regex = candidate and list[candidate]
        if not regex then
            break
        end
        local pattern, position = regex[1], regex[2]
        if best and position > best then
            break
        end
        local found, _, err = self.path_find(path, pattern, REGEX_OPTIONS)
        if err then
            self.failure = self.failure or err
            return position -- the caller discards the result, because self.failure is set
        end
        local holds = host[position].holds
        if found and (not holds or holds(self)) then
            return position
        end
    end
    return best
end

--- Report whether a rule without a regex matches a path. Unlike "prefix", the type "beginning" may end in the middle of a segment.
local function covers(rule, path)
    local n = #rule.path
    if path:sub(1, n) ~= rule.path then
        return false
    end
    if n == #path or rule.type == "beginning" then
        return true
    end
    return rule.type == "prefix" and path:byte(n + 1) == SLASH
end
_M.covers = covers

--- Find a placeholder that applies to this request. A placeholder stands for an invalid rule, and rejects the requests that the rule
-- may have been meant to match. host.placeholders lists the positions of the placeholders.
-- @tparam table|nil winner the rule that would otherwise win; only a placeholder from the same namespace can override it
-- @tparam number|nil position the position of the winner, if it belongs to this host
local function find_placeholder(self, host, path, winner, position)
    local placeholders = host.placeholders
    for i = 1, #placeholders do
        local rule = host[placeholders[i]]
        if position and placeholders[i] > position then
            break
        end
        local may_override = not winner or winner.namespace == rule.namespace
        if may_override and covers(rule, path) then
            if not rule.holds or rule.holds(self) then
                return rule
            end
        end
    end
    return nil
end

--- Return a rule for a path that a filter serves itself (own_paths.lua). This is needed only for wider hosts, because
-- the router has already checked the most specific host.
local function find_filter_path_rule(host, path)
    local position = look_up(host.paths.exact, path)
    return position and { type = "exact", path = path, route = host[position] }
end

--- Return the position of the winning rule within one host, or nil. An exact match wins at once. Otherwise the longest prefix wins,
-- unless a matching regex has a lower position.
local function best_position(self, host, path)
    local position = host.exact and first_matching(self, host, look_up(host.exact, path))
    if not position then
        position = host.prefix and match_prefix(self, host, path)
        if not position then
            position = first_matching(self, host, host.root)
        end
        if host.regex then
            position = match_regex(self, host, path, position)
        end
    end
    return position
end

local BROKEN_HOST_ERROR = "the rules of a less specific host name cannot be read"

--- Return the shortest of the sorted prefixes that matches the path, or nil.
local function find_matching_prefix(prefixes, path)
    for i = 1, #prefixes do
        local n = #prefixes[i]
        local ends_segment = n == #path or path:byte(n + 1) == SLASH
        if ends_segment and path:sub(1, n) == prefixes[i] then
            return prefixes[i]
        end
    end
    return nil
end

--- A prefix such as "/" may enclose paths that a policy delegates to other namespaces, such as "/pay".
-- rule.delegated_paths lists these paths. The other namespaces' rules for them go first, even on a less specific hostname.
-- For example, the namespace shop has "/" on a.example.com, and the namespace payments has "/pay" on *.example.com. If "/pay" is
-- delegated, a request for a.example.com/pay goes to payments.
-- @treturn table|nil the rule that overrides `rule`
local function delegated_rule(self, host, path, rule)
    local wider_host, broken = next_wider_host(self, host)
    -- Look for a delegated path only if a less specific host exists, even a broken one.
    local prefix = (wider_host or broken) and find_matching_prefix(rule.delegated_paths, path)
    while prefix and wider_host do
        local position = best_position(self, wider_host, path)
        local found = position and wider_host[position]
        -- Accept a rule of another namespace, unless it is a prefix that is shorter than the delegated path.
        local too_short = found and found.type == "prefix" and #found.path < #prefix
        if found and found.namespace ~= rule.namespace and not too_short then
            -- That rule may in turn be overridden by a further delegation, or by a placeholder.
            local override = found.delegated_paths and delegated_rule(self, wider_host, path, found)
            if not override and wider_host.placeholders then
                override = find_placeholder(self, wider_host, path, found, position)
            end
            return override or found
        end
        wider_host, broken = next_wider_host(self, wider_host)
    end
    if prefix and broken then
        self.failure = BROKEN_HOST_ERROR
    end
    return nil
end

-- Return the winning rule of the host, or else of a less specific host. A delegation or a placeholder may override it.
local function find_rule(self, host, path)
    local position = best_position(self, host, path)
    local rule = position and host[position]
    if not rule then
        local wider_host, broken = next_wider_host(self, host)
        if broken then
            self.failure = BROKEN_HOST_ERROR
        end
        if wider_host then
            local filter_rule = wider_host.paths.exact and find_filter_path_rule(wider_host, path)
            rule = filter_rule or find_rule(self, wider_host, path)
        end
    elseif rule.delegated_paths then
        local delegated = delegated_rule(self, host, path, rule)
        if delegated then
            return delegated
        end
    end
    local placeholder = host.placeholders and find_placeholder(self, host, path, rule, position)
    return placeholder or rule
end

--- Find the rule for a path of the current request.
-- @return the rule, or nil; and an error message if matching has failed
function _M:rule(host, path)
    self.header, self.query, self.failure = false, false, false
    local rule = find_rule(self, host, path)
    -- Fail closed: after an error, the rule that we found may not be the rule that should have won.
    if self.failure then
        return nil, self.failure
    end
    return rule
end

--- @return a list of the host and all less specific hosts; and whether a broken host has cut the list short
function _M:chain(host)
    local chain, broken = {}, nil
    while host do
        chain[#chain + 1] = host
        host, broken = next_wider_host(self, host)
    end
    return chain, broken
end

--- Find the route for the current request.
-- @tparam table host a result of host()
-- @treturn table|nil the route
-- @treturn nil the regex captures, which Gateway API routes never have
-- @treturn string|nil an error message if matching has failed
function _M:match(host, path)
    -- Fast path: host.single_route is set if every request of the host goes to that one route.
    if host.single_route then
        return host.single_route
    end
    local rule, err = _M.rule(self, host, path)
    if not rule then
        return nil, nil, err
    end
    if rule.route then
        return rule.route
    end
    -- The rule has several weighted routes (variants). An existing sticky session decides.
    -- Otherwise the choice is random, by the cumulative weights in rule.bounds.
    local sticky_route = rule.persistent and self.sessions.variant(rule.variants)
    return sticky_route or split.pick(rule.variants, rule.bounds, self.random)
end

return _M

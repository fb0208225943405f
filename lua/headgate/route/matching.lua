--- Finds the route of a request on a Gateway API listener. Hostnames are tried from the most to the least specific, until one has a
-- matching rule: a.example.com, then *.example.com, then *.com, then the catch-all host, whose name is "".
--
-- A host is an array of rules, which the daemon has sorted by precedence. A rule's "position" is its index in that array, and the matching
-- rule with the lowest position wins. To avoid testing every rule, the host also has fields that map a path to a position. For example,
-- with the exact path /login and the prefixes /api and /:
--   { login_rule, api_rule, root_rule, exact = { ["/login"] = 1 }, prefix = { ["/api"] = 2 }, lengths = { 4 }, root = 3 }
-- `lengths` lists the lengths of the prefixes, and `root` is the position of the rule for "/".

local look_up = require("headgate.ffi.span").look_up
local regexes = require "headgate.route.regexes"
local REGEX_OPTIONS = require("headgate.route.matching.conditions").REGEX_OPTIONS
local split = require "headgate.route.split"

local byte, find, sub = string.byte, string.find, string.sub

local _M = {}
local mt = { __index = _M }

local SLASH = byte("/")
-- Clients control the hostnames, so the cache of lookups needs limits.
local MAX_CACHED_HOSTS = 32768
local MAX_NAME_BYTES = 253

--- @tparam table deps
--   hosts     hosts:get("hostname/listener", config_version) returns a host that the daemon has pushed.
--             A second result of true means that the host is "broken": it exists, but cannot be loaded.
--   re_find   works like ngx.re.find
--   get       reads an nginx variable
--   args      returns the query parameters; see ffi/query.lua
--   random    works like math.random
--   sessions  picks the backend of a sticky session; see upstream/affinity/sessions.lua
function _M.new(deps)
    return setmetatable({
        hosts = deps.hosts, get = deps.get, args = deps.args, random = deps.random, sessions = deps.sessions,
        re_find = deps.re_find,
        path_find = deps.re_find, -- runs the regexes of paths; it is a separate field so that router.lua can make paths case-insensitive
        config_version = 0,
        host_cache = {}, host_cache_size = 0, -- host_cache[listener][hostname] is a result of host()
        -- Scratch state of the current request. One set of fields is enough, because a match never yields to another request.
        cached_variable = false, cached_value = false,
        query = false,
        failure = false, -- the message of an error that makes the match fail, such as a regex that has run too long
    }, mt)
end

local function find_wildcard_host(self, listener, name, from)
    local dot = find(name, ".", from, true)
    while dot do
        local host, broken = self.hosts:get("*" .. sub(name, dot) .. "/" .. listener, self.config_version)
        if host or broken then
            return host, broken
        end
        dot = find(name, ".", dot + 1, true)
    end
    return self.hosts:get("/" .. listener, self.config_version)
end

local function find_and_cache_host(self, listener, name, config_version)
    if self.config_version ~= config_version or self.host_cache_size >= MAX_CACHED_HOSTS then
        self.host_cache = {}
        self.host_cache_size = 0
        self.config_version = config_version
    end
    if #name > MAX_NAME_BYTES then
        -- The name is too long to be a hostname, but a wildcard can still match its end. So search only its last MAX_NAME_BYTES bytes, and
        -- do not cache it.
        return find_wildcard_host(self, listener, name, #name - MAX_NAME_BYTES + 1)
    end
    local host, broken = self.hosts:get(name .. "/" .. listener, config_version)
    if not host and not broken then
        -- Start at byte 2, because a wildcard stands for at least one character.
        host, broken = find_wildcard_host(self, listener, name, 2)
    end
    if host then
        local hosts_by_name = self.host_cache[listener] or {}
        hosts_by_name[name] = host
        self.host_cache[listener] = hosts_by_name
        self.host_cache_size = self.host_cache_size + 1
    end
    return host, broken
end

--- @return the host, or nil; and whether the host is broken
function _M:host(listener, name, config_version)
    local hosts_by_name = self.config_version == config_version and self.host_cache[listener]
    local host = hosts_by_name and hosts_by_name[name]
    if host then
        return host
    end
    return find_and_cache_host(self, listener, name, config_version)
end

--- The result is cached in the host until the configuration changes.
local function next_less_specific_host(self, host)
    if host.next_tier then
        return host.next_tier
    end
    local is_catch_all = host.name == ""
    if host.less_specific_version ~= self.config_version and not is_catch_all then
        -- For *.example.com, start at byte 3, after the "*.", or the search would find the same host again. For any other host, start at
        -- byte 2, because a wildcard stands for at least one character.
        local from = sub(host.name, 1, 1) == "*" and 3 or 2
        host.less_specific, host.less_specific_broken = find_wildcard_host(self, host.listener, host.name, from)
        host.less_specific_version = self.config_version
    end
    return host.less_specific, host.less_specific_broken
end

--- Several rules may have the same path, and differ in their conditions on the method, headers and query. Given the position of the first
-- such rule, return the position of the first whose conditions hold. Return nil if there is none, or if `position` is nil.
local function first_position_meeting_conditions(self, host, position)
    local meets_conditions = position and host[position].meets_conditions
    if not meets_conditions or meets_conditions(self) then
        return position
    end
    local same_path = host.same_path and host.same_path[position]
    if not same_path then
        return nil
    end
    for i = 1, #same_path do
        meets_conditions = host[same_path[i]].meets_conditions
        if not meets_conditions or meets_conditions(self) then
            return same_path[i]
        end
    end
    return nil
end

-- A prefix matches whole segments: "/a" matches "/a/b", not "/ab".
local function match_prefix(self, host, path)
    local path_length = #path
    local lengths = host.lengths
    for i = 1, #lengths do
        local prefix_length = lengths[i]
        local slash_follows = prefix_length < path_length and path:byte(prefix_length + 1) == SLASH
        if slash_follows or prefix_length == path_length then
            local first_position = look_up(host.prefix, path:sub(1, prefix_length))
            local position = first_position_meeting_conditions(self, host, first_position)
            if position then
                return position
            end
        end
    end
    return nil
end

local function match_regex(self, host, path, prefix_position)
    -- host.regex has a { pattern, position } for each regex rule, sorted by position. With a regex_index, the loop asks the index for the
    -- next regex that may match, and `i` only limits the rounds.
    local regex_rules, regex_index = host.regex, host.regex_index
    local search = regex_index and regexes.begin(regex_index, path)
    for i = 1, #regex_rules do
        local candidate = i
        if regex_index then
            candidate = regexes.next(search, path, self.path_find, REGEX_OPTIONS)
        end
        local regex = candidate and regex_rules[candidate]
        if not regex then
            break
        end
        local pattern, position = regex[1], regex[2]
        if prefix_position and position > prefix_position then
            break
        end
        local found, _, err = self.path_find(path, pattern, REGEX_OPTIONS)
        if err then
            self.failure = self.failure or err
            return position -- the caller discards the result, because self.failure is set
        end
        local meets_conditions = host[position].meets_conditions
        if found and (not meets_conditions or meets_conditions(self)) then
            return position
        end
    end
    return prefix_position
end

--- The rule's type is "exact", "prefix" or "beginning". Unlike "prefix", the type "beginning" may end in the middle of a segment.
local function covers(rule, path)
    local prefix_length = #rule.path
    if path:sub(1, prefix_length) ~= rule.path then
        return false
    end
    if prefix_length == #path or rule.type == "beginning" then
        return true
    end
    return rule.type == "prefix" and path:byte(prefix_length + 1) == SLASH
end
_M.covers = covers

local function placeholder_matches(self, placeholder, path)
    if not placeholder.regex then
        return covers(placeholder, path)
    end
    local found, _, err = self.path_find(path, placeholder.regex[1], REGEX_OPTIONS)
    self.failure = self.failure or err
    return found
end

--- Find a placeholder that overrides the winning rule.
--
-- Suppose that a rule for /admin has an invalid match. If the daemon just dropped the rule, requests for /admin would fall through to the
-- rule for "/", which may have no login. So the daemon replaces the invalid rule by a placeholder, which rejects every request that the
-- invalid rule might have matched.
-- @tparam table|nil winner the rule that would otherwise win; only a placeholder from the same namespace can override it
-- @tparam number|nil winner_position the winner's position in this host. Only a placeholder with a lower position can override the winner.
-- winner_position is nil if there is no winner, or if the winner belongs to a less specific host.
local function find_placeholder(self, host, path, winner, winner_position)
    local positions = host.placeholders
    for i = 1, #positions do
        local placeholder = host[positions[i]]
        if winner_position and positions[i] > winner_position then
            break
        end
        local may_override = not winner or winner.namespace == placeholder.namespace
        if may_override and placeholder_matches(self, placeholder, path) then
            if not placeholder.meets_conditions or placeholder.meets_conditions(self) then
                return placeholder
            end
        end
    end
    return nil
end

--- Some filters serve a path themselves, as a login filter does with its callback. Return a rule for such a path, or nil for any other.
-- Only less specific hosts are searched here, because router.lua has already searched the request's own host.
local function find_filter_path_rule(host, path)
    local route_keys_by_filter_path = host.paths.exact
    local route_key = look_up(route_keys_by_filter_path, path)
    return route_key and { type = "exact", path = path, route = host[route_key] }
end

--- An exact match wins at once. Otherwise the longest prefix wins, unless a matching regex has a lower position.
local function best_position(self, host, path)
    local position = host.exact and first_position_meeting_conditions(self, host, look_up(host.exact, path))
    if not position then
        position = host.prefix and match_prefix(self, host, path)
        if not position then
            position = first_position_meeting_conditions(self, host, host.root)
        end
        if host.regex then
            position = match_regex(self, host, path, position)
        end
    end
    return position
end

local BROKEN_HOST_ERROR = "the rules of a less specific hostname cannot be read"

--- The list is sorted, so the first match is the shortest.
local function find_matching_prefix(prefixes, path)
    for i = 1, #prefixes do
        local prefix_length = #prefixes[i]
        local ends_segment = prefix_length == #path or path:byte(prefix_length + 1) == SLASH
        if ends_segment and path:sub(1, prefix_length) == prefixes[i] then
            return prefixes[i]
        end
    end
    return nil
end

--- Find a rule of another namespace that overrides `rule`, because a policy delegates the request's path to that namespace.
--
-- For example, the namespace shop has "/" on a.example.com, and the namespace payments has "/pay" on *.example.com. Normally shop would
-- get a.example.com/pay, because its hostname is more specific. If "/pay" is in the delegated_paths of shop's rule, payments gets it.
local function find_delegated_rule(self, host, path, rule)
    local less_specific_host, broken = next_less_specific_host(self, host)
    if not less_specific_host and not broken then
        return nil
    end
    local delegated_path = find_matching_prefix(rule.delegated_paths, path)
    if not delegated_path then
        return nil
    end
    while less_specific_host do
        local position = best_position(self, less_specific_host, path)
        local candidate_rule = position and less_specific_host[position]
        -- A rule for a shorter prefix, such as "/" on *.example.com, also matches /pay. But the delegation covers only rules for /pay and
        -- below, so such a rule must not take the request.
        local too_short = candidate_rule and candidate_rule.type == "prefix" and #candidate_rule.path < #delegated_path
        if candidate_rule and candidate_rule.namespace ~= rule.namespace and not too_short then
            local override = candidate_rule.delegated_paths and find_delegated_rule(self, less_specific_host, path, candidate_rule)
            if not override and less_specific_host.placeholders then
                override = find_placeholder(self, less_specific_host, path, candidate_rule, position)
            end
            return override or candidate_rule
        end
        less_specific_host, broken = next_less_specific_host(self, less_specific_host)
    end
    if broken then -- the overriding rule may be on the host that could not be loaded
        self.failure = BROKEN_HOST_ERROR
    end
    return nil
end

local function find_rule(self, host, path)
    local position = best_position(self, host, path)
    local rule = position and host[position]
    if not rule then
        local less_specific_host, broken = next_less_specific_host(self, host)
        if broken then
            self.failure = BROKEN_HOST_ERROR
        end
        if less_specific_host then
            local has_filter_paths = less_specific_host.paths.exact
            local filter_rule = has_filter_paths and find_filter_path_rule(less_specific_host, path)
            rule = filter_rule or find_rule(self, less_specific_host, path)
        end
    elseif rule.delegated_paths then
        local delegated = find_delegated_rule(self, host, path, rule)
        if delegated then
            return delegated
        end
    end
    local placeholder = host.placeholders and find_placeholder(self, host, path, rule, position)
    return placeholder or rule
end

function _M:rule(host, path)
    self.cached_variable, self.query, self.failure = false, false, false
    local rule = find_rule(self, host, path)
    -- Fail closed: after an error, the rule that we found may not be the rule that should have won.
    if self.failure then
        return nil, self.failure
    end
    return rule
end

function _M:chain(host)
    local chain, broken = {}, nil
    while host do
        chain[#chain + 1] = host
        host, broken = next_less_specific_host(self, host)
    end
    return chain, broken
end

--- @treturn nil always; router.lua returns the captures of a regex in this place, and Gateway API routes have none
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
    local sticky_route = rule.has_sticky_sessions and self.sessions.find_sticky_route(rule.variants)
    return sticky_route or split.pick(rule.variants, rule.bounds, self.random)
end

return _M

--- Finds the route of a request on a listener of a Gateway. Host names are tried from the most
-- specific one to "any host", until one has a rule that matches. The daemon has put the rules of a
-- host in their order of precedence: the first that matches wins.
local look_up = require("headgate.ffi.span").look_up
local regexes = require "headgate.route.regexes"
local REGEX_OPTIONS = require("headgate.route.matching.conditions").REGEX_OPTIONS
local split = require "headgate.route.split"

local byte, find, sub = string.byte, string.find, string.sub

local _M = {}
local mt = { __index = _M }

local SLASH = byte("/")
-- Clients choose the names, so what is remembered of them is bounded.
local MAX_NAMES = 32768
local MAX_NAME_BYTES = 253

--- @tparam table o hosts: state:kind("host"); re_find: of regex.lua; get: see variable.lua; args:
--   see query.lua; random: as math.random; sessions: see upstream/affinity/sessions.lua
function _M.new(o)
    return setmetatable({
        hosts = o.hosts, re_find = o.re_find, path_find = o.re_find, get = o.get, args = o.args,
        random = o.random, sessions = o.sessions, names = {}, count = 0, stamp = 0,
        -- State of the current request, for conditions.lua. Matching never yields.
        header = false, value = false, query = false, failure = false,
    }, mt)
end

--- The most specific wildcard whose suffix begins at or after a byte of the name, or any host.
local function wildcard(self, listener, name, from)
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

local function lookup(self, listener, name, stamp)
    if self.stamp ~= stamp or self.count >= MAX_NAMES then
        self.names, self.count, self.stamp = {}, 0, stamp
    end
    if #name > MAX_NAME_BYTES then
        return wildcard(self, listener, name, #name - MAX_NAME_BYTES + 1)
    end
    local host, broken = self.hosts:get(name .. "/" .. listener, stamp)
    if not host and not broken then
        host, broken = wildcard(self, listener, name, 2)
    end
    if host then
        local names = self.names[listener] or {}
        self.names[listener], names[name], self.count = names, host, self.count + 1
    end
    return host, broken
end

--- Find the most specific host of a listener for a name.
-- @return as router:host()
function _M:host(listener, name, stamp)
    local names = self.stamp == stamp and self.names[listener]
    local host = names and names[name]
    if host then
        return host
    end
    return lookup(self, listener, name, stamp)
end

--- The next less specific host.
local function wider(self, host)
    if host.wider_at ~= self.stamp and host.name ~= "" then
        local from = sub(host.name, 1, 1) == "*" and 3 or 2
        host.wider, host.wider_broken = wildcard(self, host.listener, host.name, from)
        host.wider_at = self.stamp
    end
    return host.wider, host.wider_broken
end

--- Of the rules that have one path, the place of the first whose conditions hold.
local function first(self, host, place)
    local holds = place and host[place].holds
    if not holds or holds(self) then
        return place
    end
    local same_path = host.same_path and host.same_path[place]
    for i = 1, same_path and #same_path or 0 do
        holds = host[same_path[i]].holds
        if not holds or holds(self) then
            return same_path[i]
        end
    end
    return nil
end

local function by_prefix(self, host, path)
    local length, lengths = #path, host.lengths
    for i = 1, #lengths do
        local n = lengths[i]
        if n == length or n < length and path:byte(n + 1) == SLASH then
            local place = first(self, host, look_up(host.prefix, path:sub(1, n)))
            if place then
                return place
            end
        end
    end
    return nil
end

--- The place of the first regex that matches and goes before the best rule so far, or that rule's.
local function by_regex(self, host, path, best)
    local list, index = host.regex, host.index
    local lists = index and regexes.begin(index, path)
    for i = 1, #list do
        local n = not index and i or regexes.next(lists, path, self.path_find, REGEX_OPTIONS)
        local regex = n and list[n]
        if not regex or best and regex[2] > best then
            break
        end
        local found, _, err = self.path_find(path, regex[1], REGEX_OPTIONS)
        self.failure = self.failure or err
        local holds = host[regex[2]].holds
        if err or found and (not holds or holds(self)) then
            return regex[2]
        end
    end
    return best
end

--- Does a rule without a regex match a path?
local function covers(rule, path)
    local n = #rule.path
    return path:sub(1, n) == rule.path and (n == #path or rule.type == "beginning"
        or rule.type == "prefix" and path:byte(n + 1) == SLASH)
end
_M.covers = covers

--- Find a stand-in for a broken rule (model.Match.Vague) that may have been meant for the request.
-- @tparam table|nil winner the rule that would serve it; it yields only to its own namespace
-- @tparam number|nil place of the winner, if it is in this host
local function stand_in(self, host, path, winner, place)
    local vague = host.vague
    for i = 1, #vague do
        local rule = host[vague[i]]
        if place and vague[i] > place then
            break
        end
        if (not winner or winner.namespace == rule.namespace) and covers(rule, path)
            and (not rule.holds or rule.holds(self)) then
            return rule
        end
    end
    return nil
end

--- The rule for a path of own_paths.lua. The router has looked for those of the first host.
local function own_rule(host, path)
    local place = look_up(host.paths.exact, path)
    return place and { type = "exact", path = path, route = host[place] }
end

--- The place of the rule that wins within one host name, or nil.
local function best_place(self, host, path)
    local place = host.exact and first(self, host, look_up(host.exact, path))
    if not place then
        place = host.prefix and by_prefix(self, host, path) or first(self, host, host.root)
        if host.regex then
            place = by_regex(self, host, path, place)
        end
    end
    return place
end

local UNREADABLE = "the rules of a less specific host name cannot be read"

--- The shortest of the sorted prefixes that a path lies below, or nil.
local function prefix_of(prefixes, path)
    for i = 1, #prefixes do
        local n = #prefixes[i]
        if (n == #path or path:byte(n + 1) == SLASH) and path:sub(1, n) == prefixes[i] then
            return prefixes[i]
        end
    end
    return nil
end

--- A prefix such as "/" may enclose paths that a policy delegates to other namespaces, such as
-- "/pay" (model.Route.Yields). Their rules go first, even on a less specific host name.
-- @treturn table|nil the rule that takes the request from the given one
local function delegated_rule(self, host, path, rule)
    local other, broken = wider(self, host)
    local prefix = (other or broken) and prefix_of(rule.yields, path)
    while prefix and other do
        local place = best_place(self, other, path)
        local found = place and other[place]
        if found and found.namespace ~= rule.namespace
            and (found.type ~= "prefix" or #found.path >= #prefix) then
            return found.yields and delegated_rule(self, other, path, found)
                or other.vague and stand_in(self, other, path, found, place) or found
        end
        other, broken = wider(self, other)
    end
    if prefix and broken then
        self.failure = UNREADABLE
    end
    return nil
end

local function find_rule(self, host, path)
    local place = best_place(self, host, path)
    local rule = place and host[place]
    if not rule then
        local other, broken = wider(self, host)
        if broken then
            self.failure = UNREADABLE
        end
        rule = other and (other.paths.exact and own_rule(other, path)
            or find_rule(self, other, path))
    elseif rule.yields then
        local delegated = delegated_rule(self, host, path, rule)
        if delegated then
            return delegated
        end
    end
    return host.vague and stand_in(self, host, path, rule, place) or rule
end

--- Find the rule for a path of the current request.
-- @return as router:rule()
function _M:rule(host, path)
    self.header, self.query, self.failure = false, false, false
    local rule = find_rule(self, host, path)
    -- After an error, any other rule could be one that was not meant for the request.
    if self.failure then
        return nil, self.failure
    end
    return rule
end

--- @return as router:chain()
function _M:chain(host)
    local chain, broken = {}, nil
    while host do
        chain[#chain + 1] = host
        host, broken = wider(self, host)
    end
    return chain, broken
end

--- Find the route for the current request.
-- @tparam table host of host()
-- @return as router:match(), without captures
function _M:match(host, path)
    if host.only then
        return host.only
    end
    local rule, err = _M.rule(self, host, path)
    if not rule then
        return nil, nil, err
    end
    return rule.route or rule.persistent and self.sessions.variant(rule.variants)
        or split.pick(rule.variants, rule.bounds, self.random)
end

return _M

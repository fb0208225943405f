--- Decides cheaply whether a plain path needs the search for loosely matching rules (loose.lua), which would double the cost of a request.
--
-- Most rules are "regular": they are in lower case, and so a path can match them loosely only through its own capitals or final slash.
-- One more lookup without those then shows whether another route is involved. Paths that resemble an irregular rule, or a location
-- of their route's snippet, are always searched.
local checks = require "headgate.route.protection.checks"
local look_up = require("headgate.ffi.span").look_up
local SAME_SERVICE = require("headgate.route.protection.loose").SAME_SERVICE

local byte, find, gsub, lower = string.byte, string.find, string.gsub, string.lower
local ipairs, next, pairs = ipairs, next, pairs

local _M = {}

local NONE = {}
local SLASH = byte("/")
local MIXED = "mixed"
-- Stands in for a set of first segments, if an irregular rule may match any path.
local ALL_PATHS = {}

-- A "part" is a small host, or a page of a large one. Most pages survive an update of their host, so each part caches its own results.
local function parts_of(chain)
    local parts = {}
    for _, host in ipairs(chain) do
        for _, part in ipairs(host.pages or { host }) do
            parts[#parts + 1] = part
        end
    end
    return parts
end

-- An entry of a part is a Gateway API rule with several routes, such a rule with one route, or a route of an Ingress.
local function routes_of(entry)
    return entry.variants or { entry.route or entry }
end

local function is_protected(entry)
    for _, route in ipairs(routes_of(entry)) do
        if next(checks.of(route)) then
            return true
        end
    end
    return false
end

--- Return the set of checks that all routes of a part have, MIXED if there is no such set, or nil for a part without routes.
local function find_common_checks(part)
    local common
    for _, entry in ipairs(part) do
        for _, route in ipairs(routes_of(entry)) do
            local set = checks.of(route)
            if common and set ~= common or checks.has_deny_rules(set) then
                return MIXED
            end
            common = set
        end
    end
    return common
end

local function common_checks_of(part)
    if #part <= 1 then -- most hosts; one more field would double the size of their tables
        return find_common_checks(part)
    end
    part.common_checks = part.common_checks or find_common_checks(part)
    return part.common_checks
end

local function has_mixed_checks(parts)
    local common
    for _, part in ipairs(parts) do
        local set = common_checks_of(part)
        if set == MIXED or set and common and set ~= common then
            return true
        end
        common = common or set
    end
    return false
end

local function first_segment(path)
    local second_slash = path:find("/", 2, true)
    return second_slash and path:sub(1, second_slash - 1) or path
end

--- Report whether a case-sensitive regex may need a capital. "\D" and "\W" are no capitals, but "\x41" and "\101" are.
local function may_need_capital(pattern)
    if not find(pattern, "(?-i)", 1, true) then
        return false
    end
    return find(pattern, "\\[xopP%d]") or find(pattern, ":upper:", 1, true) or find(gsub(pattern, "\\.", ""), "%u")
end

--- Call visit(entry, path, pattern) for each path and each regex of a part.
local function for_each_rule(part, visit)
    local paths = part.paths
    local is_gateway_api = not paths or paths.rules
    if is_gateway_api then
        for _, rule in ipairs(part) do
            visit(rule, rule.path, rule.regex and rule.regex[1])
        end
        return
    end
    local outrankable = paths.outrankable or NONE
    for _, index in ipairs({ paths.exact or NONE, paths.prefix or NONE, outrankable.exact or NONE, outrankable.prefix or NONE }) do
        for path, position in pairs(index) do
            visit(part[position], path)
        end
    end
    for _, regex in ipairs(paths.regex or NONE) do
        visit(part[regex[2]], nil, regex[1])
    end
end

--- Return the first segments of a part's irregular protected rules as a set, in lower case, or ALL_PATHS.
-- The wide guard also adds a final slash and runs snippets loosely. For it, every regex, deny rule and final slash is irregular too.
local function find_irregular_segments(part, is_wide)
    local segments, covers_all = {}, false
    for_each_rule(part, function(entry, path, pattern)
        if not is_protected(entry) then
            return
        end
        for _, route in ipairs(routes_of(entry)) do
            covers_all = covers_all or is_wide and checks.has_deny_rules(checks.of(route))
        end
        if pattern then
            covers_all = covers_all or is_wide or may_need_capital(pattern)
        elseif lower(path) ~= path or is_wide and byte(path, -1) == SLASH then
            covers_all = covers_all or entry.is_placeholder -- it may end in the middle of a segment
            segments[first_segment(lower(path))] = true
        end
    end)
    return covers_all and ALL_PATHS or next(segments) and segments or NONE
end

local function union(a, b)
    if a == ALL_PATHS or b == NONE then
        return a
    elseif b == ALL_PATHS or a == NONE then
        return b
    end
    local both = {} -- a new table, because look_up() caches the keys of a table
    for _, set in ipairs({ a, b }) do
        for segment in pairs(set) do
            both[segment] = true
        end
    end
    return both
end

--- Report whether a location in a scope of a snippet may match the path loosely, although it does not match it as it is.
local function resembles_location(scope, path, lower_path)
    local locations = scope.locations or NONE
    for i = 1, #locations do -- numeric, so that LuaJIT compiles the early exit
        local location = locations[i]
        local length, resembles = #location.path
        if location.match == "~" then
            resembles = lower_path ~= path or #path > 1 and path:byte(-1) == SLASH
        elseif lower_path:sub(1, length) == lower(location.path) then
            resembles = path:sub(1, length) ~= location.path or location.match == "=" and #path == length + 1
        end
        if resembles or location.locations and resembles_location(location, path, lower_path) then
            return true
        end
    end
    return false
end

local function resembles_snippet(snippet, path, lower_path)
    local program = snippet.restricts and snippet.program
    return program and (resembles_location(program.server, path, lower_path) or resembles_location(program.paths, path, lower_path))
end

--- @param guard true for the wide guard, or SAME_SERVICE
function _M.new(router, guard)
    local self = {}

    local function find_segments_to_search(host)
        local chain, load_failed = router:chain(host)
        local parts = parts_of(chain)
        if load_failed then
            return ALL_PATHS
        elseif not has_mixed_checks(parts) then
            return nil
        end
        local segments = NONE
        for _, part in ipairs(parts) do
            part.irregular_segments = part.irregular_segments or find_irregular_segments(part, guard ~= SAME_SERVICE)
            segments = union(segments, part.irregular_segments)
        end
        return segments
    end

    --- Set host.loose_segments, which stays nil if no path of the host needs the search. It also depends on the less specific hosts, so it
    -- holds only until the next push.
    function self.update(host)
        local segments = find_segments_to_search(host)
        if host.loose_segments ~= segments then -- even storing nil makes a table grow
            host.loose_segments = segments
        end
    end

    local function leads_to(route, host, path)
        local rule = router:rule(host, path)
        for _, variant in ipairs(rule and rule.variants or NONE) do
            if variant == route then
                return true
            end
        end
        return rule and rule.route == route
    end

    --- Call this only if host.loose_segments is set.
    function self.needs_search(host, route, path)
        local segments = host.loose_segments
        if segments == ALL_PATHS or route.closings then
            return true
        end
        local lower_path = path:lower()
        local snippet = route.steps and route.steps.rules
        if snippet and resembles_snippet(snippet, path, lower_path) then
            return true
        elseif segments ~= NONE and look_up(segments, first_segment(lower_path)) then
            return true
        elseif lower_path ~= path and not leads_to(route, host, lower_path) then
            return true
        end
        return #path > 1 and path:byte(-1) == SLASH and not leads_to(route, host, lower_path:sub(1, -2))
    end

    return self
end

return _M

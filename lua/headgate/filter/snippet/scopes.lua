--- Prepares an nginx configuration snippet for the interpreter, and matches paths against its location blocks. The daemon has parsed
-- the snippet into a `program` (model.Program in Go), which is a tree of blocks, called scopes. They nest as in nginx:
--
--   program.http
--     program.server    its `locations` compete with the path of the Ingress rule
--       program.paths   stands for the location of the Ingress rule itself, so its `locations` are nested in that path
--
-- Each location and each `if` is a scope too.
local encode = require("headgate.pdk.text").encode
local variables = require "headgate.filter.snippet.variables"

local find, lower, sub = string.find, string.lower, string.sub

local _M = {}

local EMPTY = {}
-- The values of location.match, which are nginx's location modifiers.
local EXACT, PREFIX, PREFERRED_PREFIX, REGEX, NAMED = "=", "", "^~", "~", "@"
-- A prefix location only counts if it has a minimum length (min_prefix_length in choose_location). These are the two extremes: any prefix
-- counts, or none does and only an exact location can match.
local ANY_LENGTH, EXACT_ONLY = 0, math.huge
local HOST_HEADER_VARIABLES = { ["${http_host}"] = true, ["${best_http_host}"] = true }
-- A scope that does not set one of these fields inherits it from the enclosing scope.
local INHERITED = {
    "access", -- allow and deny
    "rates", "inFlight", "rateStatus", "inFlightStatus", -- limit_req and limit_conn, and the statuses with which they reject
    "target", -- the path of proxy_pass
    "hide", "add", "expires", "contentType", "cookies", -- changes to the response headers
    "replace", "replaceTypes", -- sub_filter and sub_filter_types
    "errorPages", "noLog",
}

--- Return a function(value, name) that escapes the value of the template variable `name`. $uri and regex captures such as $1 come from the
-- decoded path, so they must be percent-encoded again. Other variables stay unchanged.
-- `class` is a Lua character class of the characters to encode: "[?]" turns "a?" into "a%3F".
local function new_escaper(class)
    return function(value, name)
        if name == "uri" or find(name, "^%d") then
            value = encode(value, class)
        end
        return value
    end
end

local escape_for_path = new_escaper("[%%?#\\]")
local escape_for_query = new_escaper("[%%?#&+;]")

-- The URL of a redirect has only $uri escaped. Regex captures are inserted unchanged.
local function escape_for_redirect(value, name)
    return name == "uri" and escape_for_path(value, name) or value
end

-- Turn { 404, 500 } into { [404] = true, [500] = true }. A nil list gives nil.
local function set_of(list)
    local set = list and {}
    for _, member in ipairs(list or EMPTY) do
        set[member] = true
    end
    return set
end

--- Report whether an action blocks a certain Host header, as in `if ($http_host = example.com) { return 403; }`. An action is one directive
-- of a scope, and its `verb` says which, such as "if" or "rewrite". For such an action, the interpreter also tests the Host header without
-- its port, so that a client cannot evade the block by sending "example.com:80".
local function bans_host(action)
    if action.verb ~= "if" or action.negated or not HOST_HEADER_VARIABLES[action.value] then
        return false
    end
    -- The block must return an error status (the verb "answer" is nginx's `return`), or have an allow/deny list.
    for _, inner in ipairs(action.scope.actions or EMPTY) do
        if inner.verb == "answer" and inner.status >= 400 then
            return true
        end
    end
    return action.scope.access ~= nil
end

-- Replace each template of a scope, such as "${host}/a", by a function of the request, and turn lookup lists into sets. compile(template,
-- escape) returns that function; `escape` is optional, and is applied to the values of the template's variables.
local function compile_templates(scope, compile)
    -- Rules for request headers (input, send), response headers (set, add) and error_page.
    for _, field in ipairs({ "input", "send", "set", "add", "errorPages" }) do
        for _, rule in ipairs(scope[field] or EMPTY) do
            rule.value = compile(rule.value)
            rule.key = rule.name and lower(rule.name)
            rule.statuses, rule.types = set_of(rule.statuses), set_of(rule.types)
        end
    end
    -- limit_req and limit_conn.
    for _, field in ipairs({ "rates", "inFlight" }) do
        for _, limit in ipairs(scope[field] or EMPTY) do
            limit.key = compile(limit.key)
        end
    end
    -- sub_filter: a search text and its replacement.
    for _, pair in ipairs(scope.replace or EMPTY) do
        pair[1], pair[2] = compile(pair[1]), compile(pair[2])
    end
    -- set, if, return and rewrite.
    for _, action in ipairs(scope.actions or EMPTY) do
        action.bans_host = bans_host(action)
        -- Only values that become a redirect URL need escaping. A rewrite redirects if it has a status.
        local escape
        if action.verb == "redirect" then
            escape = escape_for_redirect
        elseif action.verb == "rewrite" and action.status then
            escape = escape_for_path
        end
        action.value = compile(action.value, escape)
        action.query = action.query and compile(action.query, escape_for_query)
        action.equals = action.equals and compile(action.equals)
    end
    scope.expires = scope.expires and compile(scope.expires)
    scope.target = scope.target and compile(scope.target) -- the path of proxy_pass
    scope.methods = set_of(scope.methods) -- limit_except
    scope.replaceTypes = set_of(scope.replaceTypes) -- sub_filter_types
end

--- Prepare a program in place: compile its templates into functions, and resolve inheritance.
function _M.prepare(program)
    local compile, header_readers = variables.compiler(program)
    -- header_readers starts empty. compile() adds a function(r) to it for each header variable in a template, such as $http_origin.
    program.header_readers = header_readers
    program.named_locations = {} -- by name, such as "@fallback"
    program.intercepts = {} -- the set of statuses that have an error_page

    local function prepare_scope(scope, outer)
        compile_templates(scope, compile)
        for _, page in ipairs(scope.errorPages or EMPTY) do
            for status in pairs(page.statuses) do
                program.intercepts[status] = true
            end
        end
        -- own_access keeps the allow/deny list that the block itself has, because `access` may be inherited below.
        scope.own_access = scope.access
        scope.outer = outer
        if outer then
            for _, field in ipairs(INHERITED) do
                scope[field] = scope[field] or outer[field]
            end
        end
        for _, action in ipairs(scope.actions or EMPTY) do
            if action.scope then
                prepare_scope(action.scope, scope)
            end
        end
    end

    local function prepare_locations(scope)
        for _, location in ipairs(scope.locations or EMPTY) do
            -- A server-level location with proxy_pass leads to the Ingress's backend, so it inherits from program.paths.
            local goes_to_backend = location.proxies and scope == program.server
            prepare_scope(location, goes_to_backend and program.paths or scope)
            prepare_locations(location)
            if location.match == NAMED then
                program.named_locations["@" .. location.path] = location
            end
        end
    end

    local paths = program.paths
    -- As in ingress-nginx, an Ingress with auth-url must not inherit the server's add_header directives, and an Ingress with custom error
    -- pages must not inherit its error_page directives. The daemon sets ownAdd in the first case, and ownErrorPages in the second. A scope
    -- inherits only the fields that are nil, so an empty list is enough to prevent inheritance.
    if program.ownAdd then
        paths.add = paths.add or EMPTY
    end
    if program.ownErrorPages then
        paths.errorPages = paths.errorPages or EMPTY
    end
    prepare_scope(program.http)
    prepare_scope(program.server, program.http)
    prepare_scope(paths, program.server)
    prepare_locations(program.server)
    prepare_locations(paths)
end

--- Choose a location of a scope by nginx's rules: an exact match, else the first matching regex, else the longest prefix.
-- If the longest prefix is a preferred prefix ("^~"), the regexes are not tried.
-- @tparam table search
--   path: the request's path
--   skipped: the set of locations to ignore
--   run_regex(path, pattern): reports whether a regex matches
--   normalize_prefix(prefix), normalize_path(path): prepare a prefix and a whole path for comparison, for example by lowercasing
-- @tparam number min_prefix_length shorter prefixes are ignored. EXACT_ONLY rules out all prefixes and regexes.
local function choose_location(scope, search, min_prefix_length)
    local path = search.normalize_path(search.path)
    local longest_prefix
    local required_length = min_prefix_length
    -- First look for an exact match and the longest prefix.
    for _, candidate in ipairs(scope.locations or EMPTY) do
        if not search.skipped[candidate] then
            if candidate.match == EXACT and search.normalize_path(candidate.path) == path then
                return candidate
            end
            local is_prefix = candidate.match == PREFIX or candidate.match == PREFERRED_PREFIX
            local length = #candidate.path
            if is_prefix and length >= required_length and sub(path, 1, length) == search.normalize_prefix(candidate.path) then
                longest_prefix = candidate
                required_length = length + 1 -- only a longer prefix can replace this one
            end
        end
    end
    if min_prefix_length == EXACT_ONLY then
        return nil
    end
    -- Then look inside the longest prefix. An exact or regex match there is final.
    local nested = longest_prefix and choose_location(longest_prefix, search, ANY_LENGTH)
    if nested and (nested.match == EXACT or nested.match == REGEX) then
        return nested
    end
    local best_prefix = nested or longest_prefix
    if longest_prefix and longest_prefix.match == PREFERRED_PREFIX then
        return best_prefix
    end
    -- Finally, try the regexes, which beat an ordinary prefix.
    for _, candidate in ipairs(scope.locations or EMPTY) do
        if candidate.match == REGEX and not search.skipped[candidate] then
            if search.run_regex(search.path, candidate.path) then
                return choose_location(candidate, search, ANY_LENGTH) or candidate
            end
            search.skipped[candidate] = true -- do not run a failed regex again for this path
        end
    end
    return best_prefix
end

local function lower_with_slash(path)
    return lower(sub(path, -1) == "/" and path or path .. "/")
end

--- Return an iterator over the locations that match a path, in nginx's order of preference. The program need not be prepared.
-- @tparam table conf the filter's settings: program, and the route's path and pathType
-- @tparam function run_regex function(path, pattern), which reports whether a regex matches
-- @tparam boolean|nil loose ignore letter case and a trailing slash
function _M.locations(conf, path, run_regex, loose)
    local program = conf.program
    -- A route with a regex path ignores case, and so do its locations.
    local ignores_case = loose or conf.pathType == "regex"
    local fold_case = ignores_case and lower or tostring -- tostring returns a string unchanged
    local search = {
        path = path, run_regex = run_regex, skipped = {},
        normalize_prefix = fold_case,
        normalize_path = loose and lower_with_slash or fold_case,
    }
    -- A server-level location must match at least as well as the route's own path. For example, `location /api` loses to the route
    -- /api/v1. If the route has an exact path, only an exact location can win.
    local min_prefix_length = conf.pathType == "exact" and EXACT_ONLY or #conf.path
    -- Each call returns the best location that has not been returned yet.
    return function()
        local location = choose_location(program.server, search, min_prefix_length) or choose_location(program.paths, search, ANY_LENGTH)
        if location then
            search.skipped[location] = true
        end
        return location
    end
end

return _M

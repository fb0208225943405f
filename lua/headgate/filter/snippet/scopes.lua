--- Prepares a compiled nginx configuration snippet (model.Program in Go) for the interpreter, and matches paths against its location
-- blocks.
--
-- A `scope` is a block of directives. The scopes nest as in nginx: program.http, program.server, and then program.paths, the block for
-- the Ingress's own paths. Each location and each `if` is a scope too.
local encode = require("headgate.pdk.text").encode
local variables = require "headgate.filter.snippet.variables"

local find, lower, sub = string.find, string.lower, string.sub

local _M = {}

local EMPTY = {}
local HOST_HEADER = { ["${http_host}"] = true, ["${best_http_host}"] = true }
-- A scope that does not set one of these fields inherits it from the enclosing scope.
local INHERITED = {
    "access", -- allow and deny
    "rates", "inFlight", "rateStatus", "inFlightStatus", -- limit_req and limit_conn, and the statuses with which they reject
    "target", -- the path of proxy_pass
    "hide", "add", "expires", "contentType", "cookies", -- changes to the response headers
    "replace", "replaceTypes", -- sub_filter and sub_filter_types
    "errorPages", "noLog",
}

--- Return a function that escapes the value of the template variable `name`. $uri and regex captures such as $1 come from the decoded
-- path, so they must be percent-encoded again. `class` is a Lua character class of the characters to encode: "[?]" turns "a?" into "a%3F".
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

--- Report whether an action is an `if` that blocks a certain Host header. Such a condition is also tested without the port, so that a
-- client cannot evade it by sending "example.com:80".
local function bans_host(action)
    if action.verb ~= "if" or action.negated or not HOST_HEADER[action.value] then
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

-- Replace each template of a scope, such as "${host}/a", by a function of the request, and turn lookup lists into sets.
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
    scope.methods, scope.replaceTypes = set_of(scope.methods), set_of(scope.replaceTypes)
end

--- Prepare a program in place: compile its templates into functions, and resolve inheritance. This adds three fields:
--   named       the named locations, such as "@fallback"
--   intercepts  the set of statuses that have an error_page
--   kept        the readers of the header variables that the program uses
function _M.prepare(program)
    local compile, kept = variables.compiler(program)
    program.kept = kept
    program.named = {}
    program.intercepts = {}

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
            if location.match == "@" then
                program.named["@" .. location.path] = location
            end
        end
    end

    local paths = program.paths
    -- ownAdd and ownErrorPages forbid inheriting add_header and error_page from the server. An empty list achieves that.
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

--- Choose a location of a scope by nginx's rules: an exact match, else the first matching regex, else the longest prefix. A prefix with
-- "^~" beats the regexes.
-- @tparam table query
--   path: the request's path
--   skipped: the set of locations to ignore
--   match(path, pattern): runs a regex
--   normalize_prefix(prefix), normalize_path(path): prepare a prefix and a whole path for comparison, for example by lowercasing
-- @tparam number min_length shorter prefixes are ignored, because the route's own path is a better match. For example, the route
--   /api/v1 beats `location /api`. It is math.huge for a route with an exact path, which only an exact location beats.
local function choose_location(scope, query, min_length)
    local path = query.normalize_path(query.path)
    local longest
    -- First look for an exact match and the longest prefix. candidate.match is nginx's modifier: "=", "" or "^~" for a prefix, or "~".
    for _, candidate in ipairs(scope.locations or EMPTY) do
        if not query.skipped[candidate] then
            if candidate.match == "=" and query.normalize_path(candidate.path) == path then
                return candidate
            end
            local is_prefix = candidate.match == "" or candidate.match == "^~"
            local length = #candidate.path
            if is_prefix and length >= min_length and sub(path, 1, length) == query.normalize_prefix(candidate.path) then
                longest = candidate
                min_length = length + 1 -- only a longer prefix can replace this one
            end
        end
    end
    -- Search the locations that are nested in the longest prefix.
    local inner = longest and choose_location(longest, query, 0)
    -- Then try the regexes, unless something beats them.
    local route_is_exact = min_length == math.huge
    local prefix_wins = longest and longest.match == "^~"
    local nested_wins = inner and (inner.match == "=" or inner.match == "~")
    if route_is_exact or prefix_wins or nested_wins then
        return inner or longest
    end
    for _, candidate in ipairs(scope.locations or EMPTY) do
        if candidate.match == "~" and not query.skipped[candidate] then
            if query.match(query.path, candidate.path) then
                return choose_location(candidate, query, 0) or candidate
            end
            query.skipped[candidate] = true -- do not run a failed regex again for this path
        end
    end
    return inner or longest
end

local function lower_with_slash(path)
    return lower(sub(path, -1) == "/" and path or path .. "/")
end

--- Return an iterator over the locations that match a path, in nginx's order of preference. The program need not be prepared.
-- @tparam table conf the filter's settings: program, and the route's path and pathType
-- @tparam function match function(path, pattern) runs a regex
-- @tparam boolean|nil loose ignore letter case and a trailing slash
function _M.locations(conf, path, match, loose)
    local program = conf.program
    -- A route with a regex path ignores case, and so do its locations.
    local ignores_case = loose or conf.pathType == "regex"
    local fold_case = ignores_case and lower or tostring -- tostring returns a string unchanged
    local query = {
        path = path, match = match, skipped = {},
        normalize_prefix = fold_case,
        normalize_path = loose and lower_with_slash or fold_case,
    }
    local min_length = conf.pathType == "exact" and math.huge or #conf.path
    -- Each call returns the best location that has not been returned yet.
    return function()
        local location = choose_location(program.server, query, min_length) or choose_location(program.paths, query, 0)
        if location then
            query.skipped[location] = true
        end
        return location
    end
end

return _M

--- Prepares an nginx configuration snippet for the interpreter, and matches paths against its location blocks. The daemon has parsed
-- the snippet into a `program` (model.Program in Go), which is a tree of blocks, called scopes. They nest as in nginx:
--
--   http {                      program.http
--     server {                  program.server
--       location /status {}     an entry of program.server.locations
--       location /cart {        program.paths: the location that ingress-nginx would generate for the Ingress's path, here /cart
--         location /cart/a {}   an entry of program.paths.locations
--       }
--     }
--   }
--
-- Each location and each `if` is a scope too. An argument of a directive that may contain variables, such as "${host}/a", is a template.
local encode = require("headgate.pdk.text").encode
local variables = require "headgate.filter.snippet.variables"

local find, lower, sub = string.find, string.lower, string.sub

local _M = {}

_M.IGNORE_CASE = "ignore case"

local EMPTY = {}
-- The values of location.match, which are nginx's location modifiers.
local EXACT, PREFIX, PREFERRED_PREFIX, REGEX, NAMED = "=", "", "^~", "~", "@"
-- Special values for the argument min_prefix_length of choose_location. ANY_LENGTH allows every prefix location, however short.
-- EXACT_ONLY allows nothing but exact locations.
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

--- $uri and regex captures such as $1, whose names are digits, come from the decoded path, so they must be percent-encoded again.
local function new_escaper(chars_to_encode)
    return function(value, name)
        if name == "uri" or find(name, "^%d") then
            value = encode(value, chars_to_encode)
        end
        return value
    end
end

local escape_for_path = new_escaper("[%%?#\\]")
local escape_for_query = new_escaper("[%%?#&+;]")

-- The escaper for a directive such as `return 302 URL`. Unlike escape_for_path, it escapes only $uri, and inserts regex captures unchanged.
local function escape_for_redirect(value, name)
    return name == "uri" and escape_for_path(value, name) or value
end

local function set_of(list)
    local set = list and {}
    for _, member in ipairs(list or EMPTY) do
        set[member] = true
    end
    return set
end

--- Report whether an action bans a certain Host header, as in `if ($http_host = example.com) { return 403; }`. A client could evade the
-- ban by sending "example.com:80". So for such an action, the interpreter also tests the Host header without its port.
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

local function compile_templates(scope, compile)
    -- The rules for request headers (input, send), for response headers (set, add) and of error_page. A rule may be limited to some
    -- response statuses or media types. rule.name is the header's name; an error_page rule has none.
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
        -- Only values that become a redirect URL need escaping. The verb "redirect" is `return 302 URL`. A rewrite redirects if it has a
        -- status, as in `rewrite ... permanent`.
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

function _M.prepare(program)
    local compile, header_readers = variables.compiler(program)
    program.header_readers = header_readers
    program.named_locations = {} -- by name, such as "@fallback"
    program.intercepts = {} -- the set of statuses that have an error_page in any scope

    local function prepare_scope(scope, outer)
        compile_templates(scope, compile)
        for _, page in ipairs(scope.errorPages or EMPTY) do
            for status in pairs(page.statuses) do
                program.intercepts[status] = true
            end
        end
        -- The loop below may give `access` the allow/deny list of an outer scope. own_access keeps only the list that this scope defines.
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
            -- A location with proxy_pass (`proxies`) in the server block leads to the Ingress's backend, just as the Ingress's own path
            -- does. So it inherits the settings of program.paths, and not only those of the server.
            local goes_to_backend = location.proxies and scope == program.server
            prepare_scope(location, goes_to_backend and program.paths or scope)
            prepare_locations(location)
            if location.match == NAMED then
                program.named_locations["@" .. location.path] = location
            end
        end
    end

    local paths = program.paths
    -- As in ingress-nginx, the Ingress's path must not inherit certain lists from the server. A scope inherits only the fields that are
    -- nil, so an empty list prevents inheritance. Two flags of the program ask for that:
    --   ownAdd         the Ingress has auth-url, and must not inherit the server's add_header directives
    --   ownErrorPages  the Ingress has custom error pages, and must not inherit the server's error_page directives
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

--- Choose one of a scope's locations by nginx's rules. An exact match wins, then the first matching regex, and then the longest prefix. The
-- exception is a longest prefix that is preferred ("^~"): it also beats the regexes. Locations may be nested.
-- @tparam number min_prefix_length shorter prefixes are ignored. EXACT_ONLY rules out all prefixes and regexes.
local function choose_location(scope, search, min_prefix_length)
    local path = search.normalize_path(search.path)
    local longest_prefix
    local required_length = min_prefix_length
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
    -- An exact or regex match there is final.
    local nested = longest_prefix and choose_location(longest_prefix, search, ANY_LENGTH)
    if nested and (nested.match == EXACT or nested.match == REGEX) then
        return nested
    end
    local best_prefix = nested or longest_prefix
    if longest_prefix and longest_prefix.match == PREFERRED_PREFIX then
        return best_prefix
    end
    for _, candidate in ipairs(scope.locations or EMPTY) do
        if candidate.match == REGEX and not search.skipped[candidate] then
            if search.run_regex(search.path, candidate.path) then
                return choose_location(candidate, search, ANY_LENGTH) or candidate
            end
            search.skipped[candidate] = true -- The regex does not match this path, so later calls need not run it again.
        end
    end
    return best_prefix
end

local function lower_with_slash(path)
    return lower(sub(path, -1) == "/" and path or path .. "/")
end

--- Return an iterator over all locations that match a path. It starts with the one that nginx would choose. nginx would run only that one,
-- but the interpreter runs them all, so that a request cannot bypass a deny rule. This function also works before prepare() has run.
-- @param loose true ignores letter case and a trailing slash, and IGNORE_CASE only the former
function _M.locations(conf, path, run_regex, loose)
    local program = conf.program
    -- A route with a regex path ignores case, and so do the exact and prefix locations of its snippet.
    local ignores_case = loose or conf.pathType == "regex"
    local fold_case = ignores_case and lower or tostring
    local search = {
        path = path, run_regex = run_regex, skipped = {},
        normalize_prefix = fold_case,
        normalize_path = loose == true and lower_with_slash or fold_case,
    }
    -- A server-level location competes with the route's own path, so its prefix must be at least as long. For example, `location /api` is
    -- ignored on the route /api/v1. On a route with an exact path, only an exact server-level location can win.
    local min_prefix_length = conf.pathType == "exact" and EXACT_ONLY or #conf.path
    return function()
        local location = choose_location(program.server, search, min_prefix_length) or choose_location(program.paths, search, ANY_LENGTH)
        if location then
            search.skipped[location] = true
        end
        return location
    end
end

return _M

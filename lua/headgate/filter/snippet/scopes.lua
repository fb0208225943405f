--- Prepares the scopes of a model.Program, and finds the locations that a path lies in.
local encode = require("headgate.pdk.text").encode
local variables = require "headgate.filter.snippet.variables"

local find, lower, sub = string.find, string.lower, string.sub

local _M = {}

local NONE = {}
local HOST_HEADER = { ["${http_host}"] = true, ["${best_http_host}"] = true }
local INHERITED = {
    "access", "rates", "inFlight", "rateStatus", "inFlightStatus", "target", "hide", "add",
    "expires", "contentType", "cookies", "replace", "replaceTypes", "errorPages", "noLog",
}

--- Encode what a rewrite takes from the decoded path.
local function encoding(class)
    return function(value, name)
        return (name == "uri" or find(name, "^%d")) and encode(value, class) or value
    end
end

local in_path, in_query = encoding("[%%?#\\]"), encoding("[%%?#&+;]")

local function in_redirect(value, name)
    return name == "uri" and in_path(value, name) or value
end

local function set_of(list)
    local set = list and {}
    for _, member in ipairs(list or NONE) do
        set[member] = true
    end
    return set
end

--- Is an action a ban on a Host header? No port behind the name may get a client past it.
local function bans_host(action)
    if action.verb ~= "if" or action.negated or not HOST_HEADER[action.value] then
        return false
    end
    for _, inner in ipairs(action.scope.actions or NONE) do
        if inner.verb == "answer" and inner.status >= 400 then
            return true
        end
    end
    return action.scope.access ~= nil
end

local function prepare_values(scope, compile)
    for _, field in ipairs({ "input", "send", "set", "add", "errorPages" }) do
        for _, rule in ipairs(scope[field] or NONE) do
            rule.value, rule.key = compile(rule.value), rule.name and lower(rule.name)
            rule.statuses, rule.types = set_of(rule.statuses), set_of(rule.types)
        end
    end
    for _, field in ipairs({ "rates", "inFlight" }) do
        for _, limit in ipairs(scope[field] or NONE) do
            limit.key = compile(limit.key)
        end
    end
    for _, pair in ipairs(scope.replace or NONE) do
        pair[1], pair[2] = compile(pair[1]), compile(pair[2])
    end
    for _, action in ipairs(scope.actions or NONE) do
        action.bans_host = bans_host(action)
        action.value = compile(action.value, action.verb == "redirect" and in_redirect
            or action.verb == "rewrite" and action.status and in_path)
        action.query = action.query and compile(action.query, in_query)
        action.equals = action.equals and compile(action.equals)
    end
    scope.expires = scope.expires and compile(scope.expires)
    scope.target = scope.target and compile(scope.target)
    scope.methods, scope.replaceTypes = set_of(scope.methods), set_of(scope.replaceTypes)
end

--- Prepare a program in place: templates become functions, and each scope gets what it inherits.
-- The program gets named (locations), intercepts (statuses with a page) and kept (variables.lua).
function _M.prepare(program)
    local compile, kept = variables.compiler(program)
    program.kept, program.named, program.intercepts = kept, {}, {}

    local function prepare(scope, outer)
        prepare_values(scope, compile)
        for _, page in ipairs(scope.errorPages or NONE) do
            for status in pairs(page.statuses) do
                program.intercepts[status] = true
            end
        end
        scope.outer, scope.own_access = outer, scope.access
        for _, field in ipairs(outer and INHERITED or NONE) do
            scope[field] = scope[field] or outer[field]
        end
        for _, action in ipairs(scope.actions or NONE) do
            if action.scope then
                prepare(action.scope, scope)
            end
        end
    end

    local function prepare_locations(scope)
        for _, location in ipairs(scope.locations or NONE) do
            local passes_on = location.proxies and scope == program.server
            prepare(location, passes_on and program.paths or scope)
            prepare_locations(location)
            if location.match == "@" then
                program.named["@" .. location.path] = location
            end
        end
    end

    local paths = program.paths
    paths.add = paths.add or program.ownAdd and NONE
    paths.errorPages = paths.errorPages or program.ownErrorPages and NONE
    prepare(program.http)
    prepare(program.server, program.http)
    prepare(paths, program.server)
    prepare_locations(program.server)
    prepare_locations(paths)
end

--- Choose among the locations of a scope as nginx does.
-- @tparam table o path, skipped, match, fold, whole
-- @tparam number least a prefix that is shorter loses to the path of the route
local function choose(scope, o, least)
    local longest, path = nil, o.whole(o.path)
    for _, l in ipairs(scope.locations or NONE) do
        if not o.skipped[l] and l.match == "=" and o.whole(l.path) == path then
            return l
        elseif not o.skipped[l] and (l.match == "" or l.match == "^~")
            and #l.path >= least and sub(path, 1, #l.path) == o.fold(l.path) then
            longest, least = l, #l.path + 1
        end
    end
    local inner = longest and choose(longest, o, 0)
    local settled = least == math.huge or longest and longest.match == "^~"
        or inner and (inner.match == "=" or inner.match == "~")
    for _, l in ipairs(not settled and scope.locations or NONE) do
        if l.match == "~" and not o.skipped[l] then
            if o.match(o.path, l.path) then
                return choose(l, o, 0) or l
            end
            o.skipped[l] = true
        end
    end
    return inner or longest
end

local function with_slash(path)
    return lower(sub(path, -1) == "/" and path or path .. "/")
end

--- Make an iterator over the locations of a path: the one that nginx chooses, then the one that it
-- would choose without that, and so on. The program need not be prepared.
-- @tparam table conf the pushed settings
-- @tparam function match function(path, pattern)
-- @tparam boolean|nil loose letter case and a trailing slash do not count
function _M.locations(conf, path, match, loose)
    local program = conf.program
    local fold = (loose or conf.pathType == "regex") and lower or tostring -- regexes ignore case
    local o = {
        path = path, match = match, skipped = {}, fold = fold, whole = loose and with_slash or fold,
    }
    local least = conf.pathType == "exact" and math.huge or #conf.path
    return function()
        local location = choose(program.server, o, least) or choose(program.paths, o, 0)
        if location then
            o.skipped[location] = true
        end
        return location
    end
end

return _M

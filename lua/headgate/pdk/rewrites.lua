--- Inverts the routing rules of a host, to find the request paths that lead to a given backend path (the "target").
-- exceptions.lua needs this, because rewrites can send a path that is exempt from a policy and a protected path to the same target.
--
-- Each rule is reduced to a mapping of one literal prefix to another. For example, the path
-- "/api(/|$)(.*)" with "rewrite-target: /v1/$2" becomes { from = "/api", to = "/v1/" }. The rest of
-- a regular expression is taken to match anything, which can only cause more checks.
-- Inverting that mapping for the target "/v1/users" gives the request path "/api/users".
local decoded_path = require("headgate.pdk.target").decoded_path

local _M = {}

local NONE = {}

--- The text that all matches of a regular expression begin with. A single "." counts as a dot,
-- because authors rarely escape it in paths such as /robots.txt.
local function literal_prefix(pattern)
    local top_level = pattern:gsub("\\.", "") -- remove escaped characters
    top_level = top_level:gsub("%[.-%]", "") -- remove character classes
    top_level = top_level:gsub("%b()", "") -- remove groups
    -- If a "|" remains, the alternatives need not have a common prefix.
    if top_level:find("|", 1, true) then
        return ""
    end
    local plain = pattern:gsub("^%(%?%-?i%)", "") -- remove a leading "(?i)" or "(?-i)"
    plain = plain:gsub("^%^", "") -- remove a leading "^"
    plain = plain:gsub("\\([./_-])", "%1") -- unescape punctuation
    -- Take everything up to the first special character. For "/apis?/", prefix is "/apis" and following is "?".
    local prefix, following = plain:match("^([^\\^$*+?()[{]*)(.?)")
    -- A quantifier applies to the last character, so that character is not certain.
    if following:find("[*+?{]") then
        return prefix:sub(1, -2)
    end
    return prefix
end

--- @treturn string|nil the literal prefix of the route's rewritten paths, or nil if the route does not rewrite
-- @treturn boolean|nil true if that prefix is the whole path
local function rewritten_prefix(route)
    -- The rewrite filter of Gateway API replaces path.prefix with path.to. Without a prefix, it replaces the whole path.
    local filter = route.steps and route.steps.rewrite -- route.steps has the settings of the route's filters, by filter name
    if filter and filter.path then
        return decoded_path(filter.path.to), filter.path.prefix == nil
    elseif not route.rewrite then
        return nil
    end
    -- route.rewrite is the parsed annotation rewrite-target. For example, "/v1/$2" consists of a text and the number 2.
    local literal = "/"
    for _, part in ipairs(route.rewrite) do
        if type(part) == "number" then -- a number stands for a capture group
            return (literal:gsub("//+", "/")), false
        end
        literal = literal .. part
        if part:find("?", 1, true) then
            break
        end
    end
    local without_query = literal:match("^[^?]*")
    return (without_query:gsub("//+", "/")), true
end

--- Return the Service of an upstream ID, for example "shop/web" for "shop/web/80#hash".
function _M.service_of(upstream)
    return upstream:match("^[^/]*/[^/]*") or upstream
end

--- Return the upstreams of a route. A closed route, which rejects all requests because it is misconfigured, has none. Its Service is
-- then taken from its source {kind, namespace, name, service, port}, or from its metrics label "host\nnamespace/name\nservice\n...".
local function upstreams_of(route)
    if route.unavailable ~= true then
        return route.backends or { route.backend }
    elseif route.source then
        local namespace, service = route.source[2], route.source[4]
        return { namespace .. "/" .. service }
    end
    local namespace, service = (route.label or ""):match("\n([^/\n]*)/[^\n]*\n([^\n]*)")
    return { namespace and namespace .. "/" .. service }
end

-- Return the set of the route's policies that have an `except` list. route.steps holds the filters, which list their policies.
local function policies_with_exceptions(route)
    local policies = {}
    for _, conf in pairs(route.steps or NONE) do
        for _, entry in ipairs(conf.list or NONE) do
            if entry.except then
                policies[entry.policy] = true
            end
        end
    end
    return policies
end

--- Call visit(type, path, route) for each rule of a host. Hosts of Gateway listeners and of Ingresses store their rules differently.
local function each_rule(host, visit)
    if host.listener then
        for _, rule in ipairs(host) do
            for _, route in ipairs(rule.variants or { rule.route }) do -- a rule that splits traffic has several routes
                visit(rule.type, rule.path, route)
            end
        end
        return
    end
    -- An Ingress host is a list of routes, and host.paths maps each path to an index in that list: { prefix = { ["/api"] = 1 } }.
    -- The optional host.paths.elder has the same format. It holds the prefixes over which a regex of the host may take precedence.
    for _, paths in ipairs({ host.paths, host.paths.elder }) do
        for _, kind in ipairs({ "exact", "prefix" }) do
            for path, route_index in pairs(paths[kind] or NONE) do
                visit(kind, path, host[route_index])
            end
        end
    end
    for _, regex in ipairs(host.paths.regex or NONE) do -- each is { pattern, route index }
        visit("regex", regex[1], host[regex[2]])
    end
end

--- Return the prefix mappings of a host, by Service. They are built on first use and then cached.
local function mappings_of(host)
    if host.mappings then
        return host.mappings
    end
    local by_service = {}
    each_rule(host, function(kind, path, route)
        local from = kind == "regex" and literal_prefix(path) or path
        local to, is_whole_target = rewritten_prefix(route)
        if not to then -- Without a rewrite, a rule maps its path to itself.
            is_whole_target = kind == "exact"
        end
        local mapping = {
            from = from,
            to = (to or from):lower(), -- invert ignores case
            whole = is_whole_target or false, -- whether `to` is the entire target, not just its prefix
            rewrites = to ~= nil,
            policies = policies_with_exceptions(route),
            closed = route.unavailable == true,
        }
        for _, upstream in ipairs(upstreams_of(route)) do
            local service = _M.service_of(upstream)
            by_service[service] = by_service[service] or {}
            table.insert(by_service[service], mapping)
        end
    end)
    host.mappings = by_service
    return by_service
end

--- @treturn string|nil the path that a mapping turns into the target
local function invert(mapping, target)
    local to = mapping.to
    if target:sub(1, #to):lower() ~= to then
        return nil
    elseif mapping.whole and #target > #to then
        return nil
    elseif not mapping.rewrites then
        return target
    end
    local path = mapping.from .. "/" .. target:sub(#to + 1)
    return (path:gsub("//+", "/"))
end

--- List the paths that lead to a target through rules with a policy, or through closed rules.
-- @tparam table hosts the hosts whose rules can match the request
-- @tparam string policy the policy that a rule must have, unless it is closed
-- @tparam string upstream the ID of the request's upstream; only rules for the same Service count
-- @tparam string target a decoded path, as the upstream gets it
-- @treturn table list of { path, prefix }; prefix is the part of the path that the rule spells out
function _M.sources(hosts, policy, upstream, target)
    local sources = {}
    for _, host in ipairs(hosts) do
        for _, mapping in ipairs(mappings_of(host)[_M.service_of(upstream)] or NONE) do
            local is_protected = mapping.policies[policy] or mapping.closed
            local path = is_protected and invert(mapping, target)
            if path then
                sources[#sources + 1] = { path = path, prefix = mapping.from }
            end
        end
    end
    return sources
end

return _M

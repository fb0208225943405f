--- Finds the rules that match a path "loosely", which means ignoring letter case and a trailing slash. Frameworks such as Express route
-- that way, so a request for "/Admin/" could bypass the checks of "/admin". The proxy therefore also considers the checks of the rules that
-- this file finds. The setting guardLoosePaths chooses between two guards, which docs/design/data-plane.md compares: true is the wide one,
-- and SAME_SERVICE is the narrow default.
--
-- The router's indexes are case-sensitive. So we first respell the path in the letter case of the host's rules ("/ADMIN/x" becomes
-- "/admin/x"), and then let the router match each spelling.
local checks = require "headgate.route.protection.checks"
local series_label = require "headgate.telemetry.series_label"
local toggle_trailing_slash = require("headgate.http.text").toggle_trailing_slash

local byte, gsub, lower, sub = string.byte, string.gsub, string.lower, string.sub
local ipairs, pairs = ipairs, pairs

local _M = {}

_M.SAME_SERVICE = "same-service"

local NONE = {}
local SLASH = byte("/")

-- For each path index, this weak table caches the index's paths, grouped by their lower-case form: { ["/admin"] = { "/admin", "/Admin" } }.
local grouped_paths_by_index = setmetatable({}, { __mode = "k" })

local function find_paths_ignoring_case(index, lower_path)
    if not grouped_paths_by_index[index] then
        local grouped = {}
        for rule_path in pairs(index) do
            local group = grouped[lower(rule_path)] or {}
            group[#group + 1] = rule_path
            grouped[lower(rule_path)] = group
        end
        grouped_paths_by_index[index] = grouped
    end
    return grouped_paths_by_index[index][lower_path] or NONE
end

--- Append to `results` each spelling of the path that a rule of the host would match, the most specific first.
-- @treturn boolean true if one of the rules that were found is unconditional, which means that it takes every request for its path. Less
-- specific rules cannot win against it, so the caller can stop searching.
local function add_spellings(host, path, results)
    local lower_path = lower(path)
    local has_unconditional_rule = false
    local function add_from_index(index, length)
        local rule_paths = find_paths_ignoring_case(index or NONE, sub(lower_path, 1, length))
        for _, rule_path in ipairs(rule_paths) do
            results[#results + 1] = rule_path .. sub(path, length + 1)
            local rule = host[index[rule_path]]
            if not rule.meets_conditions and not rule.delegated_paths then
                has_unconditional_rule = true
            end
        end
    end
    -- Placeholders are not in the indexes, so compare the start of the path with each of them.
    for _, position in ipairs(host.placeholders or NONE) do
        local rule_path = host[position].path
        if sub(lower_path, 1, #rule_path) == lower(rule_path) then
            results[#results + 1] = rule_path .. sub(path, #rule_path + 1)
        end
    end
    local index_sets
    local is_gateway_api_host = host.paths.rules
    if is_gateway_api_host then
        index_sets = { host }
    else
        index_sets = { host.paths, host.paths.outrankable }
    end
    for _, index_set in ipairs(index_sets) do
        add_from_index(index_set.exact, #path)
        for _, length in ipairs(index_set.lengths or NONE) do
            local ends_segment = length == #path or byte(path, length + 1) == SLASH
            if ends_segment and not has_unconditional_rule then
                add_from_index(index_set.prefix, length)
            end
        end
    end
    return has_unconditional_rule
end

--- Path regexes run with the option "i", and those that must be case-sensitive turn it off with "(?-i)". So it is enough to replace that
-- marker with "(?i)".
function _M.caseless(pattern)
    return (gsub(pattern, "%(%?%-i%)", "(?i)"))
end

local function ignoring_case(run)
    return function(subject, pattern, options)
        return run(subject, _M.caseless(pattern), options)
    end
end

--- Return the path with its trailing slash added or removed, or nil if the guard does not read the path that way. The narrow guard adds
-- none, because a protected "/users/.*" would then close the public "/users".
function _M.toggled(path, guard)
    local toggled = toggle_trailing_slash(path)
    return (guard ~= _M.SAME_SERVICE or #toggled < #path) and toggled or nil
end

-- The routes of `headgate explain` have their source instead of a label.
local function owner_of(route)
    return series_label.owner_of(route.label or series_label.label("", route.source))
end

_M.owner_of = owner_of

local function add_services_of_canaries(route, services)
    local canaries = route.steps and route.steps.canary
    for _, canary in ipairs(canaries and canaries.list or NONE) do
        services[#services + 1] = canary.upstream:match("^[^/]+/[^/]+") -- an upstream is "namespace/name/port"
    end
    return services
end

local function share_a_service(route, service, other_route, other_service)
    local other_services = add_services_of_canaries(other_route, { other_service })
    for _, name in ipairs(add_services_of_canaries(route, { service })) do
        for _, other_name in ipairs(other_services) do
            if name == other_name then
                return true
            end
        end
    end
    return false
end

local function concerns_route(route, serving_route, guard)
    local namespace, service = owner_of(route)
    local serving_namespace, serving_service = owner_of(serving_route)
    local is_same_service = service ~= nil and service == serving_service
    if namespace ~= serving_namespace then
        -- Anybody can name a Service. Only a route that has got its backend was also granted that Service.
        return is_same_service and (route.backend or route.backends) ~= nil
    end
    local may_be_same_service = route.unavailable == true and not service and serving_service ~= nil -- an invalid rule may name none
    local is_blocked = checks.is_blocked(checks.of(route)) -- it calls no Service, so the one that it may name says nothing
    return guard ~= _M.SAME_SERVICE or is_same_service or may_be_same_service or is_blocked
        or share_a_service(route, service, serving_route, serving_service)
end

--- Report whether the checks of a loosely matching route concern a request that `serving_route` of `serving_rule` has got. The backends of
-- one rule stand in for each other, so a protected path of one of them is a page of the others too.
function _M.concerns(route, serving_route, serving_rule, guard)
    for _, variant in ipairs(serving_rule and serving_rule.variants or NONE) do
        if concerns_route(route, variant, guard) then
            return true
        end
    end
    return concerns_route(route, serving_route, guard)
end

--- @treturn function find(host, path, strict_rule, is_serving) returns a list of loose matches, or nil if a regex fails. A match has the
--   fields `rule` and `path`, which is spelled as in that rule. strict_rule is the rule that matches the path as it is, and is_serving
--   says whether that rule serves the request.
function _M.new(router, guard)
    local re_find = ignoring_case(router.re_find)
    local caseless_router = router:with_regexes(re_find, ignoring_case(router.re_match))

    local function spellings(host, path)
        local results = { path }
        -- No request falls back past an unconditional rule, so the search ends at the first host in which it finds one.
        for _, chain_host in ipairs(router:chain(host)) do
            local found_unconditional_rule = add_spellings(chain_host, path, results)
            if found_unconditional_rule then
                break
            end
        end
        return results
    end

    --- Decide whether to report a rule that was found by toggling the trailing slash. It counts only if it does not also match `path`, the
    -- path that the client sent. strict_rule is the rule that serves the request. For example, take a request for "/admin/":
    --   - The exact rule "/admin" matches only the toggled path, so its checks must be considered too.
    --   - The prefix "/" also matches "/admin/" itself. It adds nothing, because the router has already chosen between that rule
    --     and strict_rule.
    local function matches_only_toggled(rule, path, strict_rule)
        if rule.type == "exact" then
            return true -- an exact rule matches only one form
        end
        if rule.type ~= "regex" then
            return false -- a prefix matches both forms
        end
        if strict_rule and strict_rule.type == "exact" then
            return false -- an exact rule for the real path takes precedence over the regex
        end
        local matches_original = re_find(path, rule.regex[1], "aijo")
        return not matches_original
    end

    --- Report whether the serving rule spells out at least as much of the path as `rule` matches loosely. Their common owner has then said
    -- that the two spellings are different pages. Only a prefix matches less than the whole path, and it never names a trailing slash.
    local function names_spelling(host, path, serving_rule, rule, spelled)
        local is_same_rule = rule == serving_rule or rule.route and rule.route == serving_rule.route -- its deny rules must still run
        -- The rules of an Ingress host have no `namespace`. They cannot share a Service across namespaces, so concerns() skips those.
        if is_same_rule or serving_rule.type == "regex" or serving_rule.namespace ~= rule.namespace then
            return false
        elseif serving_rule.type == "exact" then
            return true
        end
        local matched_length = rule.type == "prefix" and router.prefix_length(host, rule, spelled) or #path
        return router.prefix_length(host, serving_rule, path) >= matched_length
    end

    return function(host, path, strict_rule, is_serving)
        local matches = {}
        for _, path_variant in ipairs({ path, _M.toggled(path, guard) }) do
            for _, spelled in ipairs(spellings(host, path_variant)) do
                local rule, err = caseless_router:rule(host, spelled)
                if err then
                    return nil
                end
                local is_toggled = path_variant ~= path
                local is_loose_match = rule and (not is_toggled or matches_only_toggled(rule, path, strict_rule))
                if is_loose_match and not (is_serving and names_spelling(host, path, strict_rule, rule, spelled)) then
                    matches[#matches + 1] = { rule = rule, path = spelled }
                end
            end
        end
        return matches
    end
end

return _M

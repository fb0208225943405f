--- Detects URLs that could bypass access control because a backend interprets them differently than the router does.
--
-- For example, /public/..;/admin matches the route /public, but a servlet container serves /admin. Each such interpretation is called
-- a "reading". We route every reading, and reject the request if one of them needs an access check that the request's own route lacks.
-- The examine_* functions return the reason for rejecting, or a false value. See docs/design/data-plane.md.
--
-- Most access checks, such as a login or an IP allow-list, give the same result for every path.
-- Deny rules depend on the path, so we evaluate them again for each reading. They are the rules of an nginx snippet, and a route's deny
-- prefixes (route.closings).
--
-- In the code, `rule` always means a routing rule of a host, and never a deny rule.
local checks = require "headgate.route.protection.checks"
local escape = require("headgate.http.spelling").escape
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local loose = require "headgate.route.protection.loose"
local readings = require "headgate.http.readings"
local rewrite = require "headgate.http.rewrite"

local format, gsub, ipairs, pairs = string.format, string.gsub, ipairs, pairs

local _M = {}

local NONE = {}
local SAME_SERVICE = loose.SAME_SERVICE
-- No rule's path contains this byte. So only a rule for all paths, such as the prefix "/", matches UNLISTED_PATH.
local UNUSED_BYTE = "\1"
local UNLISTED_PATH = "/" .. UNUSED_BYTE
local CANNOT_EXAMINE_REASON = "the path can be interpreted in too many ways, or a regular expression cannot be run on one of them, "
    .. "and other paths of the host have checks that this route lacks"

local function is_of_other_namespace(route, other_route)
    local namespace, other_namespace = loose.owner_of(route), loose.owner_of(other_route)
    return namespace and other_namespace and namespace ~= other_namespace
end

local function is_ingress_redirect(rule)
    local steps = rule and rule.route and rule.route.steps
    return steps and steps.redirect and steps.redirect.to
end

local function has_same_snippet(a, b)
    local snippet_a, snippet_b = (a.steps or NONE).rules, (b.steps or NONE).rules
    return snippet_a and snippet_b and snippet_a.id == snippet_b.id
end

local function describe_rejection(reading, route)
    local source = route.source or route.made_by
    local name = reading.name or reading.host.name
    local shown_path = gsub(reading.path, "[^!-~]", escape)
    local shown_name = name == "" and "*" or name
    local is_closed = route.unavailable == true
    local obstacle = is_closed and "fails closed" or "has access control that this request does not pass"
    local object = source and format(" (%s %s/%s)", source[1], source[2], source[3]) or ""
    return format('a pod may read the request as one for "%s" of host "%s", which %s%s', shown_path, shown_name, obstacle, object)
end

function _M.new(deps)
    local router = deps.router
    local find_loose_matches = deps.loose and loose.new(router, deps.loose)
    local self = {}

    --- Return the route of a wildcard host that answers 404 for all paths, or false. Within its namespace, such a route is a way to admit
    -- only the listed paths. For other namespaces it is merely the page for unknown URLs, and so no check.
    local function catch_all_of(host)
        if host.catch_all == nil then
            local rule
            if host.name == "" or host.name:sub(1, 1) == "*" then
                rule = host.listener and host[host.root or 0] or not host.listener and router:rule(host, UNLISTED_PATH)
            end
            local route = rule and not rule.meets_conditions and rule.route
            host.catch_all = route and checks.is_not_found(checks.of(route)) and route or false
        end
        return host.catch_all
    end

    --- The result has the host's distinct sets of checks as its keys, and is NONE if no route has a check. It leaves out
    -- the catch-all route, because whether that counts depends on the request's namespace.
    local function get_check_sets(host)
        if not host.check_sets then
            local sets, catch_all = {}, catch_all_of(host)
            -- An entry is one of three things: a Gateway API rule with several routes (variants), such a rule with one route, or a route
            -- of an Ingress.
            for _, entry in ipairs(host) do
                local routes = entry.variants or { entry.route or entry }
                for _, route in ipairs(routes) do
                    local set = checks.of(route)
                    if next(set) and route ~= catch_all then
                        sets[set] = true
                    end
                end
            end
            host.check_sets = next(sets) and sets or NONE
        end
        return host.check_sets
    end

    local function is_foreign_catch_all(route, host, serving_route)
        if checks.is_not_found(checks.of(route)) and is_of_other_namespace(route, serving_route) then
            for _, candidate_host in ipairs((router:chain(host))) do
                if catch_all_of(candidate_host) == route then
                    return true
                end
            end
        end
        return false
    end

    local function has_stricter_path(host, route)
        if host.single_route == route and not route.closings then
            return false
        end
        -- Shortcut: an earlier call has found that the host has no checks. That is enough only for an Ingress host. A Gateway API host,
        -- which has a `listener`, can pass requests on to other hosts, and those may have checks.
        if host.check_sets == NONE and not host.listener and not host.catch_all then
            return false
        end
        local passed_checks = checks.of(route)
        local chain, load_failed = router:chain(host)
        for _, candidate_host in ipairs(chain) do
            local catch_all = catch_all_of(candidate_host)
            if catch_all and not is_of_other_namespace(catch_all, route) and not checks.includes(passed_checks, checks.of(catch_all)) then
                return true
            end
            for required_checks in pairs(get_check_sets(candidate_host)) do
                if checks.has_deny_rules(required_checks) or not checks.includes(passed_checks, required_checks) then
                    return true
                end
            end
        end
        return load_failed -- the checks of a host that could not be loaded are unknown, so fail closed
    end

    local function evades_location(r, host, route, path)
        return route.steps and deps.filters.refuses({
            host = host, route = route, path = path, listener = r.listener, stamp = r.stamp, phase = r.phase,
            real_request = r, only_locations = true,
        })
    end

    --- @treturn table|nil if the reading is rejected, the route to blame: a stand-in for the matching deny prefix, or else `route` itself
    local function find_denying_route(r, route, reading, captures)
        local deny_prefix_route = router:closing(route, reading.path, reading)
        if deny_prefix_route then
            return deny_prefix_route
        end
        -- The narrow guard matches only a snippet's locations loosely. It runs the rest only on the path as its rule spells it, and never
        -- for the request's own snippet. Run loosely, one that redirects "/a/" to "/a" would reject "/a".
        local is_narrow = reading.loose == SAME_SERVICE
        if is_narrow and has_same_snippet(route, r.route) then
            local is_first_try = not reading.has_tried_own_snippet
            reading.has_tried_own_snippet = true
            return is_first_try and evades_location(r, reading.host, r.route, reading.path) and route
        elseif is_narrow and evades_location(r, reading.host, route, reading.respelled_path) then
            return route
        end
        local refused = route.steps and deps.filters.refuses({
            host = reading.host, route = route, path = is_narrow and reading.respelled_path or reading.path, captures = captures,
            listener = r.listener, stamp = r.stamp, phase = r.phase,
            real_request = r, loose = reading.loose == true, only_access = is_narrow,
        })
        return refused and route
    end

    local function find_blocking_route(r, rule, reading)
        local passed_checks = checks.of(r.route)
        local closed_route
        local has_open_route = false
        for _, route in ipairs(rule.variants or { rule.route }) do
            local required_checks = checks.of(route)
            -- The checks are compared only for another rule than that of the real request. The routes of the request's own rule may have
            -- different checks too, but the traffic split could have sent the request to any of them anyway.
            local is_other_rule = rule ~= r.matched_rule
            if reading.loose and not loose.concerns(route, r.route, r.matched_rule, reading.loose) then
                has_open_route = has_open_route or route.unavailable ~= true
            elseif route.unavailable == true then
                closed_route = route
            elseif is_foreign_catch_all(route, reading.host, r.route) then
                has_open_route = true
            elseif is_other_rule and not checks.includes(passed_checks, required_checks, reading.loose == SAME_SERVICE) then
                return route
            else
                local denying_route = checks.has_deny_rules(required_checks) and find_denying_route(r, route, reading, rule.captures)
                if denying_route then
                    return denying_route
                end
                has_open_route = true
            end
        end
        return not has_open_route and closed_route
    end

    --- @tparam table reading has the fields host (the virtual host) and path, and also name (the hostname) if that differs from $host
    -- @tparam boolean is_routed_path true if the request was really routed by this path. The rule that matches it is then not examined,
    -- because the request must pass that rule's checks anyway.
    local function examine_reading(r, reading, is_routed_path)
        local rule, err = router:rule(reading.host, reading.path)
        local loose_matches = NONE
        if find_loose_matches then
            -- A rule that matches only this reading may lead to another Service, which says nothing about the pages of the request's.
            local is_serving = rule and (rule == r.matched_rule or rule.route == r.route)
            loose_matches = find_loose_matches(reading.host, reading.path, rule, is_serving)
        end
        if err or not loose_matches then
            return CANNOT_EXAMINE_REASON
        end
        local blocking_route = rule and not is_routed_path and find_blocking_route(r, rule, reading)
        local reads_as_redirected_root = not blocking_route and reading.path == "/" and is_ingress_redirect(rule)
        if reads_as_redirected_root then
            -- With app-root, the gateway redirects "/" without any check. But a backend that reads /public/..;/ as "/" serves its own start
            -- page. So this reading needs the checks of the rule that would match "/" if there were no redirect. That is the rule for all
            -- paths, which a lookup of UNLISTED_PATH finds.
            local fallback_rule, failed = router:rule(reading.host, UNLISTED_PATH)
            if failed then
                return CANNOT_EXAMINE_REASON
            end
            blocking_route = fallback_rule and find_blocking_route(r, fallback_rule, reading)
        end
        -- From here on, the flag makes deny rules ignore letter case and a trailing slash too.
        reading.loose = deps.loose
        for _, match in ipairs(loose_matches) do
            reading.respelled_path = match.path
            blocking_route = blocking_route or find_blocking_route(r, match.rule, reading)
        end
        return blocking_route and describe_rejection(reading, blocking_route)
    end

    --- Examine the readings of a backend that does not decode harmless escapes such as "%20". All other readings have them decoded.
    --
    -- An undecoded reading counts only if it matches a rule whose own path contains the escape, such as a protected rule for "/my%20files".
    -- Otherwise we would reject ordinary requests. For example, suppose that "/my files" is public, and "/" is protected. Every client must
    -- send the public path as "/my%20files", and that undecoded reading matches the protected "/".
    local function examine_undecoded_readings(r, host, target, hostname)
        local keep_escapes = true
        local paths = readings.of_path(target, keep_escapes)
        if not paths then
            return CANNOT_EXAMINE_REASON
        end
        for _, path in ipairs(paths) do
            if readings.has_harmless_escapes(path) then
                local rule, err = router:rule(host, path)
                -- To learn whether the rule's path contains the escape, match again with each "%" replaced by a byte that no rule has. A
                -- rule for "/my%20files" then no longer matches, whereas a rule for "/" still does.
                local rule_without_escapes = router:rule(host, (gsub(path, "%%", UNUSED_BYTE))) or NONE
                if err then
                    return CANNOT_EXAMINE_REASON
                end
                -- Compare the routes of the two rules, because a lookup on an Ingress host returns a new rule table each time. A Gateway
                -- API rule that splits traffic has no `route`, so that rule itself is compared.
                local match_with_escapes = rule and (rule.route or rule)
                local match_without_escapes = rule_without_escapes.route or rule_without_escapes
                local rule_has_escape = rule and match_with_escapes ~= match_without_escapes
                local reason = rule_has_escape and examine_reading(r, { host = host, path = path, name = hostname })
                if reason then
                    return reason
                end
            end
        end
    end

    local function examine_all_readings(r, host, target, hostname)
        if not has_stricter_path(host, r.route) then
            return nil
        end
        local paths = readings.of_path(target)
        if not paths then
            return CANNOT_EXAMINE_REASON
        end
        r.matched_rule = r.matched_rule or router:rule(r.host, r.path)
        for i, path in ipairs(paths) do
            -- Only the first reading can be the path that the router has used (r.path). It is the target's path with only its harmless
            -- escapes decoded. If `hostname` is set, the reading is for another hostname, so it never counts as routed.
            local is_routed_path = i == 1 and not hostname and path == r.path
            local reason = examine_reading(r, { host = host, path = path, name = hostname }, is_routed_path)
            if reason then
                return reason
            end
        end
        local without_query = target:match("^[^?]*")
        if not readings.has_harmless_escapes(without_query) then
            return nil
        end
        return examine_undecoded_readings(r, host, target, hostname) or nil
    end

    local function examine_hostnames(r, name, target)
        local other_names, path_prefix = readings.of_name(name)
        if not other_names then
            return "the hostname is too long, and has characters that no name may have"
        end
        -- Part of the hostname may even end up in the path. For example, a backend may join the Host "a.example\admin" and the target "/x"
        -- into one URL, and read its path as "/admin/x".
        local joined_target = path_prefix and gsub("/" .. path_prefix, "^/\\", "/") .. target
        local reason = joined_target and examine_all_readings(r, r.host, joined_target, name)
        for _, other_name in ipairs(other_names) do
            local host, load_failed, reject_status = router:host(other_name, r.stamp)
            if not reason and (load_failed or reject_status) then
                reason = format('a pod may read the hostname as "%s", which is refused', other_name)
            elseif not reason and host then
                reason = examine_all_readings(r, host, target, other_name)
                if not reason and joined_target then
                    reason = examine_all_readings(r, host, joined_target, other_name)
                end
            end
        end
        return reason
    end

    --- Return a reason to reject the request if a backend may find ".." in its rewritten path. For example, a rewrite turns /public/..;/x
    -- into /static/..;/x, which a backend may read as /x. We cannot route that reading, because the host's rules describe the paths before
    -- a rewrite. So we reject the request if any path of the host is stricter than its route.
    local function examine_rewrite(r)
        local route, snippet, path = r.route, r.snippet, r.path
        local has_rewrite_filter = route.steps and route.steps.rewrite
        -- A snippet can change the path with two directives: rewrite, which sets is_internal_request, and proxy_pass, whose path is in
        -- scope.target.
        local rewritten_by_snippet = snippet and (snippet.is_internal_request or snippet.scope.target)
        -- The annotation rewrite-target (route.rewrite) has not been applied yet. It will be, unless a snippet has made the path final.
        local annotation_will_rewrite = route.rewrite and not r.keeps_path
        if annotation_will_rewrite then
            path = rewrite.build(route.rewrite, r.captures, escape)
        elseif not has_rewrite_filter and not rewritten_by_snippet then
            return nil
        end
        if readings.has_parent_segment(path) and has_stricter_path(r.host, route) then
            return 'a pod may find ".." in the rewritten path, and so reach a path of the host '
                .. "that has access control"
        end
    end

    --- This is a cheap first test for the caller. If it is false, no reading of a path can bypass a check on that host.
    self.has_stricter_path = has_stricter_path

    --- Report whether the host that X-Forwarded-Host names might reject a request that has passed the checks of `route` on `host`. A
    -- backend may believe that header, and serve the other host's pages.
    -- @tparam string|boolean forwarded_name the hostname from X-Forwarded-Host, or true if that header is malformed
    function self.is_stricter_host(forwarded_name, host, route, config_version)
        local is_malformed = forwarded_name == true
        if is_malformed then
            return true
        end
        local forwarded_host, load_failed, reject_status = router:host(forwarded_name, config_version)
        if load_failed or reject_status then
            return load_failed or reject_status
        end
        -- The name may lead to the same host, for example through a wildcard. The checks are then the same too, unless the route has deny
        -- prefixes, which can depend on the hostname.
        local may_differ = forwarded_host ~= host or route.closings
        return forwarded_host and may_differ and has_stricter_path(forwarded_host, route)
    end

    --- Examine all readings of a request, and store any reason to reject it in r.ambiguity_reason. Call this before the filters run.
    function self.examine(r)
        r.path = tostring(r.path)
        -- r.carried is set if a snippet has sent the request through routing a second time, and holds the snippet's state.
        if r.carried and r.carried.fetches_error_page then
            return r -- the path of an error page comes from the configuration, not from the client
        end
        local get = r.phase.get
        local name, target = get("host") or "", get("request_uri")
        -- Examine the target that the backend will get. Usually that is the client's own, but in two cases it is the normalized path:
        --   - nginx has redirected the request internally.
        --   - The target has dot segments, and the host is a Gateway API host (it has a `listener`) with several routes. request.lua has
        --     then resolved the segments, for example /a/../b to /b.
        local is_normalized = r.phase.ngx.req.is_internal()
        if not is_normalized and r.host.listener and not r.host.single_route then
            is_normalized = has_dot_segments(target, r.path)
        end
        if is_normalized then
            target = escape(r.path) -- as nginx will write it
        end
        r.readings_examined = true
        r.ambiguity_reason = examine_all_readings(r, r.host, target)
        if not r.ambiguity_reason then
            r.ambiguity_reason = not readings.is_plain_name(name) and examine_hostnames(r, name, target)
        end
        return r
    end

    --- Call this after self.examine() and after the filters.
    function self.rejection_reason(r)
        local reason = r.ambiguity_reason
        -- r.rerouted is the new path if a snippet has rewritten the path without changing the route. That path has its own readings. The
        -- path of an error page is not examined, because it comes from the configuration.
        if not reason and r.rerouted and not r.fetches_error_page then
            reason = examine_all_readings(r, r.host, escape(r.rerouted))
        end
        -- A request must not slip past a snippet's rate limit or rewrite either. For example, a rate limit for /login does not count
        -- /login;x, but a backend may serve that as /login. r:evades() reports whether the snippet applies to a reading in that way. The
        -- request has that method only if find_denying_route has made a dry run of a snippet.
        if not reason and r.evades and r:evades() then
            reason = "a pod may read the path as one that a snippet limits or rewrites"
        end
        return reason or examine_rewrite(r)
    end

    return self
end

return _M

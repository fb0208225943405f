--- Detects URLs that could bypass access control because a backend interprets them differently than the router does.
--
-- For example, /public/..;/admin matches the route /public, but a servlet container serves /admin. Each such interpretation is called
-- a "reading". We route every reading, and reject the request if one of them needs an access check that the request's own route lacks.
-- The check_* functions return the reason for rejecting, or a false value. See design page 0026 in docs/design.
--
-- checks.of(route) is the set of a route's access checks, such as a login or an IP allow-list. checks.cover(passed, required) is true
-- if the first set includes the second. It ignores "bans": checks that depend on the path, such as a deny prefix. Bans are
-- therefore evaluated again for each reading.
--
-- `r` is the request object. `stamp` is the version of the configuration, which host lookups need. A "snippet" is an Ingress
-- annotation with nginx directives, such as `rewrite`. These fields come from the router:
--   host.listener      set if the host belongs to a Gateway API listener instead of an Ingress
--   host.single_route  set if every request of the host goes to that one route
--   rule.route         the route of a rule; a rule that splits traffic has the list rule.variants instead
--   route.steps        the route's filters, by name
--   route.closings     the route's deny prefixes, which are paths that another rule protects
--   route.unavailable  true if the route is "closed", which means that it rejects every request
--
-- The router calls a host "broken" if it exists but could not be loaded. Its checks are unknown, so we fail closed.
local checks = require "headgate.route.protection.checks"
local escape = require("headgate.http.spelling").escape
local has_dot_segments = require("headgate.pdk.target").has_dot_segments
local loose = require "headgate.route.protection.loose"
local readings = require "headgate.http.readings"
local rewrite = require "headgate.http.rewrite"

local format, gsub, ipairs, pairs = string.format, string.gsub, ipairs, pairs

local _M = {}

local NONE = {}
-- Only a rule for all paths, such as the prefix "/", matches this path.
local ANY_PATH = "/\1"
local UNDECIDED = "the path has too many readings, or a regular expression cannot be run on one, "
    .. "and other paths of the host have checks that this route lacks"

--- Return the distinct non-empty sets of checks that the routes of a host have, as table keys. The result is cached in host.checks.
local function get_check_sets(host)
    if not host.checks then
        local sets = {}
        -- A Gateway API host is a list of rules, and an Ingress host is a list of routes.
        for _, entry in ipairs(host) do
            local routes = entry.variants or { entry.route or entry }
            for _, route in ipairs(routes) do
                local set = checks.of(route)
                if next(set) then
                    sets[set] = true
                end
            end
        end
        host.checks = next(sets) and sets or NONE
    end
    return host.checks
end

--- Is a rule the redirect of an Ingress, such as that of app-root?
local function is_ingress_redirect(rule)
    local steps = rule and rule.route and rule.route.steps
    return steps and steps.redirect and steps.redirect.to
end

-- Write the reason for a rejection. Unprintable bytes of the path are escaped.
local function describe_rejection(reading, route)
    local source = route.source or route.made_by -- either field has { kind, namespace, name } of the route's Kubernetes object
    local name = reading.name or reading.host.name
    local shown_path = gsub(reading.path, "[^!-~]", escape)
    local shown_name = name == "" and "*" or name
    local obstacle = route.unavailable == true and "is closed" or "has a check that this request does not pass"
    local object = source and format(" (%s %s/%s)", source[1], source[2], source[3]) or ""
    return format('a backend may read the request as one for "%s" of host "%s", which %s%s', shown_path, shown_name, obstacle, object)
end

--- @tparam table deps
--   router   the real router, not the recording wrapper of `headgate explain`
--   filters  evaluates the bans of a route's filters; see filters.lua
--   loose    true to also consider backends that ignore letter case and a trailing slash; see loose.lua
function _M.new(deps)
    local router = deps.router
    local find_loose_rules = deps.loose and loose.new(router)
    local self = {}

    --- Could any path of a host refuse a request that has passed the checks of a route?
    local function has_stricter_path(host, route)
        -- Shortcut: the host has no other route and no deny prefix.
        if host.single_route == route and not route.closings then
            return false
        end
        -- Shortcut: this Ingress host is known to have no checks.
        if host.checks == NONE and not host.listener then
            return false
        end
        local passed = checks.of(route)
        -- The chain is the host itself and the less specific hosts to which its requests can fall back.
        local chain, broken = router:chain(host)
        for _, candidate_host in ipairs(chain) do
            for set in pairs(get_check_sets(candidate_host)) do
                if checks.has_bans(set) or not checks.cover(passed, set) then
                    return true
                end
            end
        end
        return broken
    end

    --- Would a route refuse a reading because of its path?
    -- @treturn table|nil the route that rejects the reading
    local function find_ban(r, route, reading, captures)
        local deny_prefix_route = router:closing(route, reading.path, reading)
        if deny_prefix_route then
            return deny_prefix_route
        end
        -- Ask the filters, with a made-up request for the reading.
        local refused = route.steps and deps.filters.refuses({
            host = reading.host, route = route, path = reading.path, captures = captures,
            listener = r.listener, stamp = r.stamp, phase = r.phase,
            real_request = r, loose = reading.loose,
        })
        return refused and route
    end

    --- Find a route of the rule that would reject this reading, or that needs a check which the request has not passed.
    -- If the rule splits traffic, a closed route counts only if all of the rule's routes are closed.
    local function find_blocking_route(r, rule, reading)
        local passed = checks.of(r.route)
        local closed_route
        local has_open_route = false
        for _, route in ipairs(rule.variants or { rule.route }) do
            local required = checks.of(route)
            if route.unavailable == true then
                closed_route = route
            -- r.rule is the rule that the request has matched. Its routes need only be tested for bans.
            elseif rule ~= r.rule and not checks.cover(passed, required) then
                return route
            else
                local refusal = checks.has_bans(required) and find_ban(r, route, reading, rule.captures)
                if refusal then
                    return refusal
                end
                has_open_route = true
            end
        end
        return not has_open_route and closed_route
    end

    --- Route one reading, and return a reason to reject the request if a matching rule would block that reading.
    -- @tparam table reading has the fields host and path, and also name if the hostname differs from $host
    -- @tparam boolean is_routed_path true if the router used this reading, so that its checks run anyway
    local function check_reading(r, reading, is_routed_path)
        local rule, err = router:rule(reading.host, reading.path)
        local loose_rules = NONE
        if find_loose_rules then
            loose_rules = find_loose_rules(reading.host, reading.path, rule) -- nil if a regex fails
        end
        if err or not loose_rules then
            return UNDECIDED
        end
        local route = rule and not is_routed_path and find_blocking_route(r, rule, reading)
        if not route and reading.path == "/" and is_ingress_redirect(rule) then
            -- The backend does not know about the app-root redirect, so "/" needs the checks of the rule that covers all other paths.
            local fallback_rule, failed = router:rule(reading.host, ANY_PATH)
            if failed then
                return UNDECIDED
            end
            route = fallback_rule and find_blocking_route(r, fallback_rule, reading)
        end
        -- Also try the rules that match only if letter case and a trailing slash are ignored. The flag makes bans match that way too.
        reading.loose = true
        for _, other in ipairs(loose_rules) do
            route = route or find_blocking_route(r, other, reading)
        end
        return route and describe_rejection(reading, route)
    end

    --- Check the readings in which an escape such as "%20" stays encoded, but only against rules whose own path has that escape.
    -- Otherwise "/my%20files" would miss the public rule "/my files", match a protected "/", and be rejected.
    local function check_raw_readings(r, host, target, name)
        local keep_escapes = true
        local paths = readings.of_path(target, keep_escapes) -- nil if there are too many readings
        if not paths then
            return UNDECIDED
        end
        for _, path in ipairs(paths) do
            if readings.has_harmless_escapes(path) then
                local rule, err = router:rule(host, path)
                -- Match again with each "%" replaced by a byte that no rule contains. A different result means that the rule has the
                -- escape.
                local rule_without_escapes = router:rule(host, (gsub(path, "%%", "\1"))) or NONE
                if err then
                    return UNDECIDED
                end
                -- Compare the routes of the two rules. A rule that splits traffic has no single route, and stands for itself.
                local other_match = rule_without_escapes.route or rule_without_escapes
                local rule_has_escape = rule and (rule.route or rule) ~= other_match
                local reason = rule_has_escape and check_reading(r, { host = host, path = path, name = name })
                if reason then
                    return reason
                end
            end
        end
    end

    -- Check every reading of a request target on one host. `name` is set only while the readings of a hostname are checked.
    local function check_all_readings(r, host, target, name)
        if not has_stricter_path(host, r.route) then
            return nil
        end
        local paths = readings.of_path(target)
        if not paths then
            return UNDECIDED
        end
        r.rule = r.rule or router:rule(r.host, r.path)
        for i, path in ipairs(paths) do
            local is_routed_path = i == 1 and not name and path == r.path
            local reason = check_reading(r, { host = host, path = path, name = name }, is_routed_path)
            if reason then
                return reason
            end
        end
        local without_query = target:match("^[^?]*")
        if not readings.has_harmless_escapes(without_query) then
            return nil
        end
        return check_raw_readings(r, host, target, name) or nil
    end

    --- Check each reading of an unusual hostname, such as "a@b.example".
    local function check_hostnames(r, name, target)
        local names, path_prefix = readings.of_name(name)
        if not names then
            return "the host name is too long, and has characters that no name may have"
        end
        -- A backend that joins Host and target into one URL reads the end of a name such as "a.example\admin" as the start of the path.
        -- With the target "/x", that gives "/admin/x". The gsub drops the leading backslash.
        local joined_target = path_prefix and gsub("/" .. path_prefix, "^/\\", "/") .. target
        local reason = joined_target and check_all_readings(r, r.host, joined_target, name)
        for _, other in ipairs(names) do
            -- reject_status is set if the gateway refuses requests for this hostname.
            local host, broken, reject_status = router:host(other, r.stamp)
            if not reason and (broken or reject_status) then
                reason = format('a backend may read the host name as "%s", which is refused', other)
            elseif not reason and host then
                reason = check_all_readings(r, host, target, other)
                if not reason and joined_target then
                    reason = check_all_readings(r, host, joined_target, other)
                end
            end
        end
        return reason
    end

    --- Reject ".." in a rewritten path. The rules describe paths before the rewrite, so we cannot tell where it leads.
    local function check_rewrite(r)
        local route, snippet, path = r.route, r.snippet, r.path
        local has_rewrite_filter = route.steps and route.steps.rewrite
        -- snippet.is_internal_request is set after a rewrite. snippet.scope.target is the path of a proxy_pass directive.
        local rewritten_by_snippet = snippet and (snippet.is_internal_request or snippet.scope.target)
        -- The annotation rewrite-target is applied later, so compute its result here, unless a snippet overrides it (r.keeps_path).
        if route.rewrite and not r.keeps_path then
            path = rewrite.build(route.rewrite, r.captures, escape)
        elseif not has_rewrite_filter and not rewritten_by_snippet then
            return nil
        end
        if readings.has_parent_segment(path) and has_stricter_path(r.host, route) then -- some reading has the segment ".."
            return 'a backend may find ".." in the rewritten path, and so reach a path of the host '
                .. "that has a check"
        end
    end

    --- self.possible(host, route) is a cheap first test. If it is false, no reading of a path can bypass a check on that host.
    self.possible = has_stricter_path

    --- Could the host of another name refuse a request that has passed the checks of a route?
    -- @tparam string|boolean name the hostname from X-Forwarded-Host, or true if that header is malformed
    function self.guards_name(name, host, route, stamp)
        if name == true then
            return true
        end
        local other, broken, reject_status = router:host(name, stamp)
        if broken or reject_status then
            return broken or reject_status
        end
        -- Another name of the same host matters only with deny prefixes, because they can depend on the hostname.
        local may_differ = other ~= host or route.closings
        return other and may_differ and has_stricter_path(other, route)
    end

    --- Check all readings of a request, and store any reason to reject it in r.ambiguity. Call this before the filters run.
    -- @tparam table r host, route, captures, path, listener, stamp and phase, as in filters.lua
    -- @treturn table r
    function self.judge(r)
        r.path = tostring(r.path)
        -- r.carried is the state of a request that was routed again, in this case to fetch an error page.
        if r.carried and r.carried.fetches_error_page then
            return r -- the path of an error page comes from the configuration, not from the client
        end
        local get = r.phase.get -- reads an nginx variable
        local name, target = get("host") or "", get("request_uri")
        -- In two cases, the backend gets the normalized path instead of the client's target: after an internal redirect, and after
        -- request.lua has resolved the dot segments for a Gateway API host.
        local is_normalized = r.phase.ngx.req.is_internal()
        if not is_normalized and r.host.listener and not r.host.single_route then
            is_normalized = has_dot_segments(target, r.path)
        end
        if is_normalized then
            target = escape(r.path) -- as nginx will write it
        end
        r.judged = true -- tells filters.lua to call refusal()
        r.ambiguity = check_all_readings(r, r.host, target)
        if not r.ambiguity then
            r.ambiguity = not readings.is_plain_name(name) and check_hostnames(r, name, target)
        end
        return r
    end

    --- Return the reason why the request must not reach a backend. Call this after self.judge() and after the filters.
    -- @treturn string|nil
    function self.refusal(r)
        local reason = r.ambiguity
        -- A snippet has rewritten the path to r.rerouted, which has its own readings. The paths of error pages are trusted.
        if not reason and r.rerouted and not r.fetches_error_page then
            reason = check_all_readings(r, r.host, escape(r.rerouted))
        end
        -- The snippet filter adds the method r:evades() when it examines a reading. The method is true if a rewrite or a limit
        -- applies to that reading, but not to the real request.
        if not reason and r.evades and r:evades() then
            reason = "a backend may read the path as one that a snippet limits or rewrites"
        end
        return reason or check_rewrite(r)
    end

    return self
end

return _M

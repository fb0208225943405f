--- Finds out whether a backend could take a request for one that needs other checks than those of
-- its route. See docs/design/0026-readings-of-a-path.md.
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

--- The different sets of checks that the routes of a host have.
local function sets_of(host)
    if not host.checks then
        local sets = {}
        for _, entry in ipairs(host) do
            for _, route in ipairs(entry.variants or { entry.route or entry }) do
                local set = checks.of(route)
                sets[set] = next(set) and true
            end
        end
        host.checks = next(sets) and sets or NONE
    end
    return host.checks
end

--- Is a rule the redirect of an Ingress, such as that of app-root?
local function redirects(rule)
    local steps = rule and rule.route and rule.route.steps
    return steps and steps.redirect and steps.redirect.to
end

local function describe(reading, route)
    local source, name = route.source or route.made_by, reading.name or reading.host.name
    return format('a backend may read the request as one for "%s" of host "%s", which %s%s',
        gsub(reading.path, "[^!-~]", escape), name == "" and "*" or name,
        route.unavailable == true and "is closed" or "has a check that this request does not pass",
        source and format(" (%s %s/%s)", source[1], source[2], source[3]) or "")
end

--- @tparam table o router: one that explain does not watch; filters: see filters.lua; loose: true
--   to guard the readings of route/protection/loose.lua, too
function _M.new(o)
    local router = o.router
    local loosely = o.loose and loose.new(router)
    local self = {}

    --- Could any path of a host refuse a request that has passed the checks of a route?
    local function guards_more(host, route)
        if host.only == route and not route.closings
            or host.checks == NONE and not host.listener then
            return false
        end
        local passed = checks.of(route)
        local chain, broken = router:chain(host)
        for _, each in ipairs(chain) do
            for set in pairs(sets_of(each)) do
                if checks.has_bans(set) or not checks.cover(passed, set) then
                    return true
                end
            end
        end
        return broken
    end

    --- Would a route refuse a reading because of its path?
    -- @treturn table|nil the route that stands for the refusal
    local function banned(r, route, reading, captures)
        return router:closing(route, reading.path, reading)
            or route.steps and o.filters.refuses({
                host = reading.host, route = route, path = reading.path, captures = captures,
                listener = r.listener, stamp = r.stamp, phase = r.phase,
                served = r, loose = reading.loose,
            }) and route
    end

    --- Of the routes of a rule, find one that would not let the request through unchecked. A
    -- backend that is missing beside others closes only its share of the requests.
    local function obstacle(r, rule, reading)
        local passed, closed, served = checks.of(r.route), nil, false
        for _, route in ipairs(rule.variants or { rule.route }) do
            local wanted = checks.of(route)
            if route.unavailable == true then
                closed = route
            elseif rule ~= r.rule and not checks.cover(passed, wanted) then
                return route
            else
                local refusal = checks.has_bans(wanted) and banned(r, route, reading, rule.captures)
                if refusal then
                    return refusal
                end
                served = true
            end
        end
        return not served and closed
    end

    --- @tparam table reading host, path, and name if that is not $host
    -- @tparam boolean known it is the reading that the route itself judges
    local function judge(r, reading, known)
        local rule, err = router:rule(reading.host, reading.path)
        local others = not loosely and NONE or loosely(reading.host, reading.path, rule)
        if err or not others then
            return UNDECIDED
        end
        local route = rule and not known and obstacle(r, rule, reading)
        if not route and reading.path == "/" and redirects(rule) then
            -- The backend does not know app-root. It serves "/" as a path of the rule behind it.
            local behind, failed = router:rule(reading.host, ANY_PATH)
            if failed then
                return UNDECIDED
            end
            route = behind and obstacle(r, behind, reading)
        end
        reading.loose = true
        for _, other in ipairs(others) do
            route = route or obstacle(r, other, reading)
        end
        return route and describe(reading, route)
    end

    --- Judge the readings that keep an escape such as "%20", where a rule is written with it. Other
    -- rules do not count, or a protected "/" would take them from an open path with a space.
    local function judge_raw(r, host, target, name)
        local paths = readings.of_path(target, true)
        if not paths then
            return UNDECIDED
        end
        for _, path in ipairs(paths) do
            if readings.has_text_escapes(path) then
                local rule, err = router:rule(host, path)
                local blind = router:rule(host, (gsub(path, "%%", "\1"))) or NONE
                local why = err and UNDECIDED
                    or rule and (rule.route or rule) ~= (blind.route or blind)
                    and judge(r, { host = host, path = path, name = name })
                if why then
                    return why
                end
            end
        end
    end

    local function judge_all(r, host, target, name)
        if not guards_more(host, r.route) then
            return nil
        end
        local paths = readings.of_path(target)
        if not paths then
            return UNDECIDED
        end
        r.rule = r.rule or router:rule(r.host, r.path)
        for i, path in ipairs(paths) do
            local known = i == 1 and not name and path == r.path
            local why = judge(r, { host = host, path = path, name = name }, known)
            if why then
                return why
            end
        end
        return readings.has_text_escapes(target:match("^[^?]*"))
            and judge_raw(r, host, target, name) or nil
    end

    --- Judge a request for each reading of a host name that is not plain.
    local function judge_names(r, name, target)
        local names, before = readings.of_name(name)
        if not names then
            return "the host name is too long, and has characters that no name may have"
        end
        local joined = before and gsub("/" .. before, "^/\\", "/") .. target
        local why = joined and judge_all(r, r.host, joined, name)
        for _, other in ipairs(names) do
            local host, broken, refusal = router:host(other, r.stamp)
            why = why or (broken or refusal)
                and format('a backend may read the host name as "%s", which is refused', other)
                or host and (judge_all(r, host, target, other)
                    or joined and judge_all(r, host, joined, other))
        end
        return why
    end

    --- No rule describes a rewritten path, so nobody knows where a ".." in it leads.
    local function judge_rewrite(r)
        local route, rules, path = r.route, r.snippet, r.path
        if route.rewrite and not r.keeps_path then
            path = rewrite.build(route.rewrite, r.captures, escape)
        elseif not (route.steps or NONE).rewrite
            and not (rules and (rules.internal or rules.scope.target)) then
            return nil
        end
        if readings.climbs(path) and guards_more(r.host, route) then
            return 'a backend may find ".." in the rewritten path, and so reach a path of the host '
                .. "that has a check"
        end
    end

    --- Can any path of a host need other checks than a route has? This is cheap.
    self.possible = guards_more

    --- Could the host of another name refuse a request that has passed the checks of a route?
    -- @tparam string|boolean name of checked_host.claimed()
    function self.guards_name(name, host, route, stamp)
        if name == true then
            return true
        end
        local other, broken, refusal = router:host(name, stamp)
        return broken or refusal
            or other and (other ~= host or route.closings) and guards_more(other, route)
    end

    --- Look at the readings of a request, before a filter changes it.
    -- @tparam table r host, route, captures, path, listener, stamp and phase, as in filters.lua
    -- @treturn table r
    function self.judge(r)
        r.path = tostring(r.path)
        if r.carried and r.carried.page then
            return r -- the author has chosen the path of an error page
        end
        local get = r.phase.get
        local name, target = get("host") or "", get("request_uri")
        if r.phase.ngx.req.is_internal()
            or r.host.listener and not r.host.only and has_dot_segments(target, r.path) then
            target = escape(r.path) -- as nginx will write it
        end
        r.judged = true
        r.ambiguity = judge_all(r, r.host, target)
            or not readings.is_plain_name(name) and judge_names(r, name, target)
        return r
    end

    --- Say why a request that judge() has seen must not go to a backend, once its filters have run.
    -- @treturn string|nil
    function self.refusal(r)
        return r.ambiguity
            or r.rerouted and not r.is_page and judge_all(r, r.host, escape(r.rerouted))
            or r.evades and r:evades()
            and "a backend may read the path as one that a snippet limits or rewrites"
            or judge_rewrite(r)
    end

    return self
end

return _M

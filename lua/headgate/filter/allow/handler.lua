--- The authorization filter. It enforces the `allow` block of EdgePolicies (allow.Filter in Go), whose rules match on the client's
-- identity claims, the HTTP method and the client IP.
--
-- conf.list has one entry for each policy of the route. A request must pass every policy, and it passes a policy if it matches at
-- least one rule. An entry has the fields `policy` (the policy's name) and `rules`.
--
-- `r` is the request object, which docs/internals/pdk.md describes together with the hooks. r:claims_of(entry) returns the client's
-- verified claims, and r:note adds a line to the output of the `headgate explain` command.
local claims = require "headgate.pdk.claims"
local reasons = require "headgate.filter.allow.reasons"
local request_match = require "headgate.filter.allow.request_match"
local user = require "headgate.pdk.user"

local _M = {}

--- Return the name of the policy from which an entry inherits its claims, or "" if there is none. A policy without its own
-- `authenticate` block uses the claims of an outer policy, such as the Gateway's. The outer policy lists it under `heirs`.
local function claims_source(entry, route)
    -- route.steps holds the configuration of each filter of the route, by filter name.
    local authenticate = route.steps.authenticate
    if not authenticate then
        return ""
    end
    for _, auth_entry in ipairs(authenticate.list or {}) do
        for _, heir in ipairs(auth_entry.heirs or {}) do
            if heir == entry.policy then
                return auth_entry.policy
            end
        end
    end
    return ""
end

--- Return one fingerprint for each policy, so that the router can tell whether two routes enforce the same checks. The fingerprint
-- includes the source of the claims, because equal rules allow different clients if another policy authenticates them.
-- describe(entry) serializes an entry to a string.
function _M.checks(conf, route, describe)
    local fingerprints = {}
    for i, entry in ipairs(conf.list) do
        fingerprints[i] = describe(entry) .. claims_source(entry, route)
    end
    return unpack(fingerprints)
end

-- Add two fields to a rule: the function `claims_match` and the set `allowed_methods`. Allowing GET also allows HEAD.
local function compile_rule(rule, route)
    rule.claims_match = rule.claims and claims.matcher(rule.claims, route)
    if rule.methods then
        rule.allowed_methods = {}
        for _, method in ipairs(rule.methods) do
            rule.allowed_methods[method] = true
        end
        rule.allowed_methods.HEAD = rule.allowed_methods.HEAD or rule.allowed_methods.GET
    end
end

--- Test a request against one rule.
-- @treturn boolean|nil whether the rule matches; nil if its IP list or the GeoIP database is missing
local function rule_matches(entry, rule, r)
    -- Test the HTTP method and the client IP first, and then the claims.
    local matched = request_match.test(rule, r)
    if not matched or not rule.claims_match then
        return matched
    elseif r.explaining then
        -- This request is a dry run by `headgate explain`. It has no claims, so assume that they match.
        r:note("EdgePolicy " .. entry.policy .. ": the client's claims must match an allow rule, "
            .. "or it gets 403; explain does not check claims")
        return true
    end
    return rule.claims_match(r:claims_of(entry))
end

--- Try the rules from index i on. This uses tail calls, because LuaJIT compiles short loops badly.
-- @tparam number status the result if none of the remaining rules matches; the first call passes 403
-- @treturn number|nil nil if a rule matches; otherwise 403, or 503 if a rule could not be evaluated
local function rejection_status(entry, i, status, r)
    local rule = entry.rules[i]
    if not rule then
        return status
    end
    local matched = rule_matches(entry, rule, r)
    if matched then
        return nil
    end
    -- Once a rule could not be evaluated, the status stays 503, because that rule might have allowed the request.
    if matched == nil then
        status = 503
    end
    return rejection_status(entry, i + 1, status, r)
end

--- Record why no rule matches, and send the error response. A browser with an OIDC session gets a page that names the signed-in user,
-- unless the route has its own error page for 403.
local function reject(verdicts, entry, status, r)
    r:note("EdgePolicy " .. entry.policy .. ": no rule of allow admits the request")
    local reason = status == 403 and "denied" or "unavailable"
    -- `verdicts` records the rejection in the metrics and the logs. reasons.of explains in words why the rules do not match.
    verdicts.refused(r, entry.policy, "allow", reason, reasons.of(entry, r),
        user.name(r:claims_of(entry)))
    if status ~= 403 then
        return r:answer(status, "not-loaded") -- sends the standard error page, and logs this reason
    end
    local has_custom_error_page = r.intercepts and r.intercepts[403] -- the set of statuses that have custom pages
    -- The authenticate filter sets route.show_forbidden, a function that returns true if it has sent its page.
    local show_page = not has_custom_error_page and r.route.show_forbidden
    local page_was_sent = show_page and show_page(r)
    return page_was_sent or r:answer(403, "forbidden")
end

-- Return a function that runs previous_checks and then checks one more policy. That function returns true if it has sent a response.
local function append_policy_check(verdicts, previous_checks, entry)
    return function(r)
        if previous_checks and previous_checks(r) then
            return true
        end
        -- A request is exempt if it matches the policy's `except` list. Other requests are tested from rule 1 on.
        local status = not r:exempt(entry) and rejection_status(entry, 1, 403, r)
        if status then
            return reject(verdicts, entry, status, r)
        end
    end
end

-- Create the filter's hooks: `build` compiles a route's configuration once, and `access` runs for each request.
function _M.new(pdk)
    -- `early` allows the router's fast path, which is open to filters that change neither headers nor responses.
    local hooks = { early = function() return true end }

    function hooks.build(conf, route)
        for _, entry in ipairs(conf.list) do
            for _, rule in ipairs(entry.rules) do
                compile_rule(rule, route)
            end
            -- Chain the policies into one function, so that a request needs no loop. conf.check is nil for the first policy.
            conf.check = append_policy_check(pdk.verdicts, conf.check, entry)
        end
    end

    function hooks.access(conf, r)
        return conf.check(r)
    end

    return hooks
end

return _M

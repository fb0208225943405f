--- The authorization filter. It enforces the `allow` block of EdgePolicies (allow.Filter in Go), whose rules match on the client's HTTP
-- method, IP address and claims.
--
-- A request must pass every policy of its route, and it passes a policy if it matches at least one rule.
local claims = require "headgate.pdk.claims"
local reasons = require "headgate.filter.allow.reasons"
local request_match = require "headgate.filter.allow.request_match"
local user = require "headgate.pdk.user"

local _M = {}

--- Return the name of the policy from which this policy inherits the client's claims, or "" if there is none.
-- For example, the Gateway's policy "infra/login" authenticates clients, and the route's policy "shop/admins" has only an `allow` block.
-- "shop/admins" then tests the claims that "infra/login" has verified, and "infra/login" has heirs = { "shop/admins" }.
local function claims_source(policy_conf, route)
    local authenticate = route.steps.authenticate
    if not authenticate then
        return ""
    end
    for _, authenticating_conf in ipairs(authenticate.list or {}) do
        for _, heir_name in ipairs(authenticating_conf.heirs or {}) do
            if heir_name == policy_conf.policy then
                return authenticating_conf.policy
            end
        end
    end
    return ""
end

--- The router compares these fingerprints to tell whether a request that has passed the checks of one route would also pass those of
-- another. A fingerprint includes the source of the claims: the rule "group admin" admits different clients if a different login supplies
-- the groups.
function _M.checks(conf, route, serialize)
    local fingerprints = {}
    for i, policy_conf in ipairs(conf.list) do
        fingerprints[i] = serialize(policy_conf) .. claims_source(policy_conf, route)
    end
    return unpack(fingerprints)
end

-- Allowing GET also allows HEAD.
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

--- @treturn boolean|nil whether the rule matches; nil if the rule cannot be evaluated, because an IP list or the GeoIP database that it
--   needs is missing
local function rule_matches(policy_conf, rule, r)
    local matched = request_match.test(rule, r)
    if not matched then
        return matched
    end
    if not rule.claims_match then
        return true
    end
    if r.explaining then
        -- A dry run by `headgate explain` has no claims, so assume that they match, and say so in the output.
        r:note_untested("claims", "EdgePolicy " .. policy_conf.policy .. ": the client's claims must match an allow rule, "
            .. "or it gets 403; explain does not check claims")
        return true
    end
    return rule.claims_match(r:claims_of(policy_conf))
end

--- This uses tail calls, because LuaJIT compiles short loops badly.
local function rejection_status(policy_conf, rule_index, status, r)
    local rule = policy_conf.rules[rule_index]
    if not rule then
        return status
    end
    local matched = rule_matches(policy_conf, rule, r)
    if matched then
        return nil
    end
    -- Once a rule could not be evaluated, the status stays 503, because that rule might have allowed the request.
    if matched == nil then
        status = 503
    end
    return rejection_status(policy_conf, rule_index + 1, status, r)
end

local function reject(verdicts, policy_conf, status, r)
    r:note("EdgePolicy " .. policy_conf.policy .. ": no rule of allow admits the request")
    local reason = status == 403 and "denied" or "unavailable"
    local detail = reasons.describe_mismatches(policy_conf, r)
    local user_name = user.name(r:claims_of(policy_conf))
    verdicts.refused(r, policy_conf.policy, "allow", reason, detail, user_name)
    if status ~= 403 then
        return r:answer(status, "not-loaded")
    end
    local has_custom_error_page = r.intercepts and r.intercepts[403]
    if not has_custom_error_page and r.route.show_forbidden then
        local has_responded = r.route.show_forbidden(r)
        if has_responded then
            return has_responded
        end
    end
    return r:answer(403, "forbidden")
end

local function append_policy_check(verdicts, previous_checks, policy_conf)
    return function(r)
        if previous_checks and previous_checks(r) then
            return true
        end
        if r:exempt(policy_conf) then
            return
        end
        local status = rejection_status(policy_conf, 1, 403, r)
        if status then
            return reject(verdicts, policy_conf, status, r)
        end
    end
end

function _M.new(pdk)
    local hooks = {}

    -- Returning true promises that this filter adds no header and ignores the response. The router may then run the filter while it routes
    -- the request, which saves an internal redirect to another nginx location.
    function hooks.early()
        return true
    end

    function hooks.build(conf, route)
        for _, policy_conf in ipairs(conf.list) do
            for _, rule in ipairs(policy_conf.rules) do
                compile_rule(rule, route)
            end
            -- Chain the policies into one function, so that a request needs no loop. conf.check is nil for the first policy.
            conf.check = append_policy_check(pdk.verdicts, conf.check, policy_conf)
        end
    end

    function hooks.access(conf, r)
        return conf.check(r)
    end

    return hooks
end

return _M

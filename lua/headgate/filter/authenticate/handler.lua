--- The authentication filter. It enforces the `authenticate` block of EdgePolicies (authenticate.Filter in Go). A request must pass
-- every policy of its route, and passes a policy if one of the policy's methods accepts it.
--
-- For example, this configuration requires a JWT or an API key:
--   { list = { { policy = "shop/login", methods = { { jwt = {...} }, { apikey = {...} } } } } }
--
-- The code uses these names:
--   conf           the whole configuration, which belongs to one route
--   policy_conf    one element of conf.list
--   authenticator  one method of a policy, ready to run: the method's functions (`hooks`) together with its settings (`method_conf`)
--   claims         what an authenticator returns about a client that it accepts, as in a JWT: { iss = "idp", sub = "alice" }
--
-- A method's module has a `title` for messages, and `new(pdk)`, which returns its hooks. Each gets the method's own settings as `conf`.
-- Only the first two are required.
--   identify(conf, r)            returns the claims, which are read-only; nil if the request has no credentials of this kind; nil and a
--                                failure if it cannot accept them; or true if it has sent a response itself
--   refuse(conf, r, failure)     returns a status, challenges and Retry-After. The highest status of all methods is sent, with their
--                                challenges for that status
--   build(conf, route, policy_conf, level)
--                                runs once for each route. It declares the credential, unless the backend is to get it
--   early(conf)                  returns true if the method can run right after routing
--   header(conf, r)              runs when the response's headers are sent
--   remembers                    is true if `identify` gives the same table to many requests, whose identity is then built once
--   sign_in(conf, r, failure)    may respond with a redirect and return true, if no method admits the request and no other one has failed
--   forbidden(conf, r, claims)   may respond with a page and return true, if `allow` refuses a client of this method. It needs `remembers`
--   explain(conf)                returns a sentence for `headgate explain`, which calls no other hook but `build`
local auth_reason = require "headgate.pdk.auth_reason"
local text_of = require("headgate.pdk.claims").text
local user = require "headgate.pdk.user"

local concat, ipairs, type = table.concat, ipairs, type

local _M = {}

local METHOD_MODULES = {
    apikey = require "headgate.filter.authenticate.apikey.method",
    basic = require "headgate.filter.authenticate.basic.method",
    external = require "headgate.filter.authenticate.external.method",
    hmac = require "headgate.filter.authenticate.hmac.method",
    oidc = require "headgate.filter.authenticate.oidc.method",
    jwt = require "headgate.filter.authenticate.jwt.method",
}
local EMPTY, WEAK_KEYS = {}, { __mode = "k" }

function _M.checks(conf, _, serialize)
    local fingerprints = {}
    for i, policy_conf in ipairs(conf.list) do
        fingerprints[i] = serialize(policy_conf)
    end
    return unpack(fingerprints)
end

local function append_oidc_configs(list, conf)
    for _, policy_conf in ipairs(conf.list) do
        for _, method in ipairs(policy_conf.methods) do
            if method.oidc then
                list[#list + 1] = method.oidc
            end
        end
    end
    return list
end

--- Return the paths that this filter serves itself. An OIDC login needs its callback path on the host, even if the route does not cover
-- that path.
function _M.paths(conf)
    local oidc_configs = append_oidc_configs({}, conf)
    if #oidc_configs == 0 then
        return nil
    end
    return METHOD_MODULES.oidc.paths
end

--- Chaining functions replaces a loop over them, because LuaJIT compiles short loops badly.
local function chain(previous, following)
    if not previous then
        return following
    end
    return function(r) return previous(r) or following(r) end
end

--- The identity of the subject "alice" from the issuer "idp" looks like "shop/login jwt 3:idp5:alice". The numbers are lengths, which keep
-- a crafted subject from producing the identity of another client.
local function build_identity(authenticator, claims)
    local iss, sub = text_of(claims.iss) or "", text_of(claims.sub) or ""
    local identity
    if sub ~= "" then
        identity = authenticator.identity_prefix .. #iss .. ":" .. iss .. #sub .. ":" .. sub
    end
    -- Some methods return the same claims table for all requests with the same credentials. Only their authenticators have the cache
    -- identity_by_claims, which saves building the identity again.
    if authenticator.identity_by_claims then
        authenticator.identity_by_claims[claims] = identity
    end
    return identity
end

--- With several policies, this runs for each of them, and the last and most specific one wins.
local function log_user(authenticator, claims, r)
    local name = authenticator.user_names_by_claims and authenticator.user_names_by_claims[claims]
    if not name then
        name = user.name(claims)
        if authenticator.user_names_by_claims then
            authenticator.user_names_by_claims[claims] = name
        end
    end
    if name then
        authenticator.verdicts.admitted(r, name)
    end
end

local function record_identity(policy_conf, authenticator, claims, r)
    local cached_identity = authenticator.identity_by_claims and authenticator.identity_by_claims[claims]
    local identity = cached_identity or build_identity(authenticator, claims)
    if not identity then
        -- The claims have no subject, so this client cannot be told apart from others. Give it an identity that no other request shares,
        -- and set r.unnamed, so that the response cache stores nothing for it.
        r.unnamed = true
        identity = authenticator.identity_prefix .. "\0" .. authenticator.unique_id()
    end
    -- Store the claims under the policy's name, as in r["shop/login"], where later filters find them through r:claims_of(). A separate
    -- table would cost an allocation for each request.
    r[policy_conf.policy] = claims
    -- The Gateway's policies run first, and the route's policies last. So r.claims ends up with the claims of the most specific policy, and
    -- r.identity with the concatenated identities of all policies.
    r.claims = claims
    r.identity = r.identity and r.identity .. identity or identity
    if authenticator.verdicts.has_access_log then
        log_user(authenticator, claims, r)
    end
end

local function append_unique(list, values)
    if type(values) ~= "table" then
        values = { values }
    end
    for _, text in ipairs(values) do
        if not list[text] then
            list[#list + 1] = text
            list[text] = true
        end
    end
end

local function other_method_failed(failures, authenticator)
    for other in pairs(failures) do
        if other ~= authenticator then
            return true
        end
    end
end

local function describe_methods(policy_conf)
    local titles = {}
    for _, authenticator in ipairs(policy_conf.authenticators) do
        append_unique(titles, authenticator.title)
    end
    return concat(titles, " or ")
end

local function rejection_reason(policy_conf, failures, status)
    if status >= 500 then
        return "unavailable", "the credentials cannot be checked now"
    end
    for _, authenticator in ipairs(policy_conf.authenticators) do
        local failure = failures[authenticator]
        if failure then
            -- A failure can be any true value, such as the status 401. Some methods return a table with a message in `why`.
            local why = type(failure) == "table" and failure.why
            return "invalid-credentials",
                authenticator.title .. " was rejected" .. (why and ": " .. why or "")
        end
    end
    return "no-credentials", "the client needs " .. describe_methods(policy_conf)
end

local function reject(policy_conf, failures, r)
    local status, challenges, retry_after = 0, EMPTY, nil
    for _, authenticator in ipairs(policy_conf.authenticators) do
        local failure = failures[authenticator]
        local method_status, challenge, method_retry_after = authenticator.hooks.refuse(authenticator.method_conf, r, failure)
        if method_status > status then
            status = method_status
            challenges = {}
            retry_after = method_retry_after
        end
        if method_status == status then
            append_unique(challenges, challenge)
        end
    end
    -- All authenticators share one `verdicts` object, so the first one will do.
    local reason, detail = rejection_reason(policy_conf, failures, status)
    policy_conf.authenticators[1].verdicts.refused(r, policy_conf.policy, "authenticate", reason, detail)
    -- Let a method send the response itself, for example a redirect to its login page. Skip that if another method has failed:
    -- a client that has sent a wrong API key needs an error, not a login page.
    for _, authenticator in ipairs(policy_conf.authenticators) do
        if authenticator.hooks.sign_in and not other_method_failed(failures, authenticator) then
            local has_responded = authenticator.hooks.sign_in(authenticator.method_conf, r, failures[authenticator])
            if has_responded then
                return true
            end
        end
    end
    for _, challenge in ipairs(challenges) do
        r.response.add("WWW-Authenticate", challenge)
    end
    return r:answer(status, auth_reason(status), retry_after)
end

--- @tparam table|nil failures the failures so far, by authenticator; nil until the first failure, to save an allocation
-- @treturn boolean|nil true if a response was sent
local function try_methods(policy_conf, authenticator, failures, r)
    -- Both results are nil if the request has no credentials for this method.
    local claims, failure = authenticator.hooks.identify(authenticator.method_conf, r)
    if claims == true then -- instead of returning claims, the method has sent a response itself
        return true
    elseif claims then
        return record_identity(policy_conf, authenticator, claims, r)
    elseif failure then -- the credentials are wrong, or cannot be checked
        failures = failures or {}
        failures[authenticator] = failure
    end
    if authenticator.next then
        return try_methods(policy_conf, authenticator.next, failures, r)
    end
    return reject(policy_conf, failures or EMPTY, r)
end

local function explain(conf, r)
    for _, policy_conf in ipairs(conf.list) do
        if not r:exempt(policy_conf) then
            r:note_untested("credentials", "EdgePolicy " .. policy_conf.policy .. ": the client needs " .. describe_methods(policy_conf)
                .. "; explain does not check credentials")
            for _, authenticator in ipairs(policy_conf.authenticators) do
                if authenticator.hooks.explain then
                    r:note("EdgePolicy " .. policy_conf.policy .. ": " .. authenticator.hooks.explain(authenticator.method_conf))
                end
            end
        end
    end
end

local function add_optional_hooks(conf, authenticator)
    local hooks, method_conf = authenticator.hooks, authenticator.method_conf
    -- The hook `early` returns true if the method can run right after routing. This "fast path" saves an internal redirect in nginx. A
    -- route can use it only if every method allows it.
    if conf.allows_fast_path then
        conf.allows_fast_path = hooks.early and hooks.early(method_conf) or false
    end
    -- The hook `header` runs when the response headers are sent. The wrapper discards its result, so that the chain never stops early.
    if hooks.header then
        conf.header = chain(conf.header, function(r) hooks.header(method_conf, r) end)
    end
end

--- Let a method show its own 403 page to a client that it has authenticated, but that the policy's `allow` rules reject. The filter for
-- those rules calls route.show_forbidden, which returns true if it has sent a page.
local function offer_forbidden_page(route, policy_conf, authenticator)
    route.show_forbidden = chain(route.show_forbidden, function(r)
        local claims = r[policy_conf.policy]
        -- Another method of the policy may have accepted the client. This method's own claims are the keys of its cache
        -- identity_by_claims, which every method with the hook `forbidden` has.
        local accepted_by_this_method = claims and authenticator.identity_by_claims[claims]
        return accepted_by_this_method and authenticator.hooks.forbidden(authenticator.method_conf, r, claims)
    end)
end

function _M.new(pdk)
    local hooks = {}
    local user_names_by_claims = setmetatable({}, WEAK_KEYS)
    local hooks_by_method = {}
    for name, module in pairs(METHOD_MODULES) do
        hooks_by_method[name] = module.new(pdk)
    end

    local function unique_id()
        return pdk.now() .. " " .. pdk.random() .. " " .. pdk.random()
    end

    --- An unknown method, for example from a newer release, raises an error, so the route fails closed.
    local function new_authenticator(method, route, policy_conf, level)
        local name, method_conf = next(method)
        local method_hooks = hooks_by_method[name] or error("unknown method of authentication", 0)
        if method_hooks.build then
            method_hooks.build(method_conf, route, policy_conf, level)
        end
        local reuses_claims = method_hooks.remembers -- true if the method returns the same claims table for many requests
        return {
            hooks = method_hooks,
            method_conf = method_conf,
            title = METHOD_MODULES[name].title,
            unique_id = unique_id,
            identity_prefix = policy_conf.policy .. " " .. name .. " ",
            identity_by_claims = reuses_claims and setmetatable({}, WEAK_KEYS),
            user_names_by_claims = reuses_claims and user_names_by_claims,
            verdicts = pdk.verdicts,
        }
    end

    local function build_authenticators(conf, route, policy_conf, level)
        local authenticators = {}
        for i, method in ipairs(policy_conf.methods) do
            local authenticator = new_authenticator(method, route, policy_conf, level)
            authenticators[i] = authenticator
            if i > 1 then
                authenticators[i - 1].next = authenticator
            end
            add_optional_hooks(conf, authenticator)
            if authenticator.hooks.forbidden then
                offer_forbidden_page(route, policy_conf, authenticator)
            end
        end
        return authenticators
    end

    function hooks.build(pushed_conf, route, level)
        local conf = { list = pushed_conf.list, allows_fast_path = true }
        route.claims_from = route.claims_from or {}
        for _, policy_conf in ipairs(conf.list) do
            policy_conf.authenticators = build_authenticators(conf, route, policy_conf, level)

            -- route.claims_from tells later filters whose claims each policy uses. A policy that authenticates uses its own claims. Its
            -- `heirs` are the policies that rely on it.
            route.claims_from[policy_conf.policy] = policy_conf.policy
            for _, heir_name in ipairs(policy_conf.heirs or EMPTY) do
                route.claims_from[heir_name] = policy_conf.policy
            end

            local first_authenticator = assert(policy_conf.authenticators[1])
            conf.check = chain(conf.check, function(r)
                return not r:exempt(policy_conf) and try_methods(policy_conf, first_authenticator, nil, r)
            end)
        end
        return conf
    end

    function hooks.serve(r)
        -- All routes of a host share these paths, so collect the OIDC logins of every route on the host that has one.
        local oidc_configs = {}
        for _, route in ipairs(r:routes_with_paths("authenticate")) do
            append_oidc_configs(oidc_configs, route.steps.authenticate)
        end
        return oidc_configs[1] and hooks_by_method.oidc.serve(oidc_configs, r)
    end

    function hooks.early(conf)
        return conf.allows_fast_path
    end

    function hooks.access(conf, r)
        if r.explaining then
            return explain(conf, r)
        end
        return conf.check(r)
    end

    function hooks.header(conf, r)
        if conf.header then
            conf.header(r)
        end
    end

    return hooks
end

return _M

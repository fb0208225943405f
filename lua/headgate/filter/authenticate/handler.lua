--- The authentication filter. It enforces the `authenticate` block of EdgePolicies (authenticate.Filter in Go). A request must pass
-- every policy of its route, and passes a policy if one of the policy's methods accepts it.
--
-- Names in this file:
--   entry          the configuration of one policy, whose name is entry.policy; conf.list holds all entries of a route
--   authenticator  one configured method of an entry, such as an API key check; see new_authenticator
--   claims         the client's identity as JWT-style claims, such as iss (issuer) and sub (subject)
--   r              the request; r:exempt(entry) is true if it matches the policy's `except` list
--
-- docs/internals/pdk.md describes the hooks of a filter and of a method.
local auth_reason = require "headgate.pdk.auth_reason"
local text_of = require("headgate.pdk.claims").text
local user = require "headgate.pdk.user"

local concat, ipairs, type = table.concat, ipairs, type

local _M = {}

local METHODS = {
    apikey = require "headgate.filter.authenticate.apikey.method",
    basic = require "headgate.filter.authenticate.basic.method",
    external = require "headgate.filter.authenticate.external.method",
    hmac = require "headgate.filter.authenticate.hmac.method",
    oidc = require "headgate.filter.authenticate.oidc.method",
    jwt = require "headgate.filter.authenticate.jwt.method",
}
local EMPTY, WEAK_KEYS = {}, { __mode = "k" }

--- Return one fingerprint for each policy, so that the router can tell whether two routes enforce the same checks.
-- describe(entry) turns a configuration into such a string. The unused second argument is the route.
function _M.checks(conf, _, describe)
    local fingerprints = {}
    for i, entry in ipairs(conf.list) do
        fingerprints[i] = describe(entry)
    end
    return unpack(fingerprints)
end

--- Append the configurations of a route's OIDC login methods to a list.
local function append_oidc_configs(list, conf)
    for _, entry in ipairs(conf.list) do
        for _, method in ipairs(entry.methods) do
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
    return METHODS.oidc.paths
end

--- Combine two functions into one that stops at the first true result. This replaces a loop, because LuaJIT compiles short loops badly.
local function chain(previous, step)
    if not previous then
        return step
    end
    return function(r) return previous(r) or step(r) end
end

--- Build a string that identifies the client by policy, method, issuer and subject. Issuer and subject are prefixed with their lengths,
-- so that a crafted subject cannot produce the key of another client. For example, the issuer "idp" and the subject "alice" give
-- "shop/login jwt 3:idp5:alice" for the JWT method of the policy shop/login.
-- @treturn string|nil nil if the claims have no subject
local function identity_key(authenticator, claims)
    local iss, sub = text_of(claims.iss) or "", text_of(claims.sub) or ""
    local key
    if sub ~= "" then
        key = authenticator.key_prefix .. #iss .. ":" .. iss .. #sub .. ":" .. sub
    end
    if authenticator.key_cache then
        authenticator.key_cache[claims] = key
    end
    return key
end

--- Put the user name into the access log. With several policies, the most specific policy's user is logged.
local function log_user(authenticator, claims, r)
    local name = authenticator.user_cache and authenticator.user_cache[claims]
    if not name then
        name = user.name(claims)
        if authenticator.user_cache then
            authenticator.user_cache[claims] = name
        end
    end
    if name then
        authenticator.verdicts.admitted(r, name)
    end
end

--- Store the identity that one policy has established. It goes directly into the request table, which has spare slots, to avoid an
-- allocation. A client without a subject gets a unique identity that no other request shares.
local function record_identity(entry, authenticator, claims, r)
    local cached_key = authenticator.key_cache and authenticator.key_cache[claims]
    local key = cached_key or identity_key(authenticator, claims)
    if not key then
        -- r.unnamed tells the response cache that it cannot store responses for this user.
        r.unnamed = true
        key = authenticator.key_prefix .. "\0" .. authenticator.unique_id()
    end
    -- Later filters read the claims of one policy under its name, and the claims of the most specific policy in r.claims. r.identity
    -- concatenates the keys of all policies.
    r[entry.policy] = claims
    r.claims = claims
    r.identity = r.identity and r.identity .. key or key
    if authenticator.verdicts.has_access_log then
        log_user(authenticator, claims, r)
    end
end

--- Append a string, or a list of strings, and skip duplicates. The list also serves as the set of its own values.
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

--- Name what the methods of a policy accept, such as "a login or an API key".
local function describe_methods(entry)
    local titles = {}
    for _, authenticator in ipairs(entry.authenticators) do
        append_unique(titles, authenticator.title)
    end
    return concat(titles, " or ")
end

--- @treturn string the reason for the rejection, as a metric label
-- @treturn string a human-readable description of the reason
local function rejection_reason(entry, failures, status)
    if status >= 500 then
        return "unavailable", "the credentials cannot be checked now"
    end
    for _, authenticator in ipairs(entry.authenticators) do
        local failure = failures[authenticator]
        if failure then
            -- Each method has its own type of failure. Only a table can carry a message.
            local why = type(failure) == "table" and failure.why
            return "invalid-credentials",
                authenticator.title .. " was rejected" .. (why and ": " .. why or "")
        end
    end
    return "no-credentials", "the client needs " .. describe_methods(entry)
end

--- Respond to a request that no method of a policy accepts. The response has the highest status that any method asks for. A client that
-- sent wrong credentials gets an error, and is not redirected to a login page.
local function reject(entry, failures, r)
    -- Ask each method how it would reject the request. Keep the highest status, and the challenges of all methods with that status.
    local status, challenges, retry_after = 0, EMPTY, nil
    for _, authenticator in ipairs(entry.authenticators) do
        local method_status, challenge, wait = authenticator.hooks.refuse(authenticator.conf, r, failures[authenticator])
        if method_status > status then
            status = method_status
            challenges = {}
            retry_after = wait
        end
        if method_status == status then
            append_unique(challenges, challenge)
        end
    end
    -- Record the rejection. All authenticators share the same `verdicts` object.
    local reason, detail = rejection_reason(entry, failures, status)
    entry.authenticators[1].verdicts.refused(r, entry.policy, "authenticate", reason, detail)
    -- Let a method send the response itself, for example a redirect to its login page.
    for _, authenticator in ipairs(entry.authenticators) do
        if authenticator.hooks.sign_in and not other_method_failed(failures, authenticator) then
            local has_responded = authenticator.hooks.sign_in(authenticator.conf, r, failures[authenticator])
            if has_responded then
                return true
            end
        end
    end
    for _, challenge in ipairs(challenges) do
        r.response.add("WWW-Authenticate", challenge)
    end
    -- Send the error page. auth_reason maps the status to a failure reason for the logs.
    return r:answer(status, auth_reason(status), retry_after)
end

--- Try an authenticator and then its successors, until one accepts the request. `failures` maps authenticators to their errors.
-- @treturn boolean|nil true if a response was sent
local function try_methods(entry, authenticator, failures, r)
    -- `identify` returns the claims; or nil if the request has no credentials for this method; or nil and a failure if they are wrong;
    -- or true if the method has sent a response itself.
    local claims, failure = authenticator.hooks.identify(authenticator.conf, r)
    if claims == true then
        return true
    elseif claims then
        return record_identity(entry, authenticator, claims, r)
    elseif failure then
        failures = failures or {}
        failures[authenticator] = failure
    end
    if authenticator.next then
        return try_methods(entry, authenticator.next, failures, r)
    end
    return reject(entry, failures or EMPTY, r)
end

-- Describe the required credentials in the output of `headgate explain`.
local function explain(conf, r)
    for _, entry in ipairs(conf.list) do
        if not r:exempt(entry) then
            r:note("EdgePolicy " .. entry.policy .. ": the client needs " .. describe_methods(entry)
                .. "; explain does not check credentials")
            for _, authenticator in ipairs(entry.authenticators) do
                if authenticator.hooks.explain then
                    r:note("EdgePolicy " .. entry.policy .. ": " .. authenticator.hooks.explain(authenticator.conf))
                end
            end
        end
    end
end

--- Merge a method's optional hooks into the route's configuration. `header` runs when the response headers are sent.
-- `early` selects a fast path in which the router runs the filter itself; it stays true only if every method supports that.
local function add_optional_hooks(conf, authenticator)
    local hooks, method_conf = authenticator.hooks, authenticator.conf
    if conf.early then
        local method_is_early = hooks.early and hooks.early(method_conf)
        conf.early = method_is_early or false
    end
    if hooks.header then
        conf.header = chain(conf.header, function(r) hooks.header(method_conf, r) end)
    end
end

--- Let a method show its own 403 page if the allow filter rejects a client that the method has authenticated.
local function offer_forbidden_page(route, entry, authenticator)
    route.show_forbidden = chain(route.show_forbidden, function(r)
        local claims = r[entry.policy]
        -- The claims are in this authenticator's key cache only if this method, and no other one, has produced them.
        return claims and authenticator.key_cache[claims] and authenticator.hooks.forbidden(authenticator.conf, r, claims)
    end)
end

-- Create the filter's hooks. `pdk` (plugin development kit) holds the services that the proxy offers to filters.
function _M.new(pdk)
    local methods, hooks = {}, {}
    local users = setmetatable({}, WEAK_KEYS) -- caches the user name for each claims table
    for name, module in pairs(METHODS) do
        methods[name] = module.new(pdk)
    end

    local function unique_id()
        return pdk.now() .. " " .. pdk.random() .. " " .. pdk.random()
    end

    --- Build an authenticator from the daemon's { method name = settings }. An unknown method, for example from a newer release, raises
    -- an error, so the route fails closed.
    local function new_authenticator(pushed, route, entry, owner)
        local name, method_conf = next(pushed)
        local method = methods[name] or error("unknown method of authentication", 0)
        if method.build then
            method.build(method_conf, route, entry, owner)
        end
        return {
            hooks = method,
            conf = method_conf,
            title = METHODS[name].title, -- for messages, such as "an API key"
            unique_id = unique_id,
            key_prefix = entry.policy .. " " .. name .. " ",
            -- A method with `remembers` reuses its claims tables, so identity keys and user names can be cached by table.
            key_cache = method.remembers and setmetatable({}, WEAK_KEYS),
            user_cache = method.remembers and users,
            verdicts = pdk.verdicts, -- records accepted and rejected requests in the logs and metrics
        }
    end

    -- Compile the configuration that the daemon has pushed into one function, conf.check. `owner` is the level at which the policies
    -- are attached, such as the Gateway or the route.
    function hooks.build(pushed, route, owner)
        local conf = { list = pushed.list, early = true }
        -- claims_from maps a policy's name to the name of the policy whose claims it uses.
        route.claims_from = route.claims_from or {}
        for _, entry in ipairs(conf.list) do
            -- Link the policy's authenticators in the order in which they are tried.
            local authenticators = {}
            for i, method in ipairs(entry.methods) do
                authenticators[i] = new_authenticator(method, route, entry, owner)
                if i > 1 then
                    authenticators[i - 1].next = authenticators[i]
                end
                add_optional_hooks(conf, authenticators[i])
                if authenticators[i].hooks.forbidden then
                    offer_forbidden_page(route, entry, authenticators[i])
                end
            end
            entry.authenticators = authenticators
            route.claims_from[entry.policy] = entry.policy
            -- Heirs are policies without an `authenticate` block that use this policy's claims.
            for _, heir in ipairs(entry.heirs or EMPTY) do
                route.claims_from[heir] = entry.policy
            end
            local first = assert(authenticators[1])
            conf.check = chain(conf.check, function(r)
                return not r:exempt(entry) and try_methods(entry, first, nil, r)
            end)
        end
        return conf
    end

    -- Handle a request for one of the OIDC paths, such as the login callback.
    function hooks.serve(r)
        -- All routes of a host share these paths, so collect the logins of all of them.
        local oidc_configs = {}
        for _, route in ipairs(r:routes_with_paths("authenticate")) do
            append_oidc_configs(oidc_configs, route.steps.authenticate)
        end
        return oidc_configs[1] and methods.oidc.serve(oidc_configs, r) -- nil if no route of this host has a login
    end

    function hooks.early(conf)
        return conf.early
    end

    function hooks.access(conf, r)
        if r.explaining then -- a dry run by `headgate explain`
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

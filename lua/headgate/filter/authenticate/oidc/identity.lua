--- Collects a user's claims from the OIDC provider's tokens and userinfo endpoint. If several sources have the same claim, the ID token
-- wins, then the access token, then userinfo. The result is a `user` table:
--
--   claims                   the merged claims
--   extra_claim_names        the set of claims that did not come from the ID token
--   userinfo_rejected_since  the time since which userinfo has been rejecting the calls, or nil
--   should_retry_userinfo    true if userinfo has failed. The caller then schedules the session's next refresh early.
--
-- Errors are returned as a `failure` table. It has the message `why`, and `temporary` is true if a later attempt may succeed.
local find_claim = require("headgate.pdk.claims").find
local json = require "headgate.filter.authenticate.json"
local outage = require "headgate.filter.authenticate.oidc.outage"
local sessions = require "headgate.filter.authenticate.oidc.session"
local UNKNOWN_KEY = require("headgate.filter.authenticate.provider").UNKNOWN_KEY

local _M = {}

local NO_USERINFO_PREFIX = "the user's claims cannot be read from the userinfo endpoint: "
local CALL_TIMEOUT = 10 -- seconds
-- How long a session keeps its old userinfo claims while that endpoint rejects the calls.
local USERINFO_GRACE_SECONDS = 300
-- These claims describe the token rather than the user, so sessions do not store them.
local TOKEN_METADATA = {
    aud = true, azp = true, exp = true, iat = true, nbf = true, jti = true, nonce = true,
    at_hash = true, c_hash = true, s_hash = true, sid = true, session_state = true, typ = true,
}
-- The claims that may be missing from a signed userinfo response (OpenID Connect Core, section 5.3.2), and from an access token.
local OPTIONAL_IN_USERINFO = { aud = true, exp = true }
local OPTIONAL_IN_ACCESS_TOKEN = { sub = true }
local ANY_AUDIENCE = nil
local NOT_VISIBLE_ASCII = "[^!-~]"

local function has_required_claims(conf, claims, r)
    for name in pairs(sessions.used_claims(conf, r)) do
        if find_claim(claims, name) == nil then
            return false
        end
    end
    return true
end

local function split_claims(session)
    local extra_claim_names = session.info -- the session cookie stores the user's extra_claim_names under this name
    local from_id_token = { sub = session.claims.sub, iss = session.claims.iss }
    local extra_claims = {}
    for name, value in pairs(session.claims) do
        if extra_claim_names[name] then
            extra_claims[name] = value
        else
            from_id_token[name] = value
        end
    end
    return from_id_token, extra_claims
end

--- @tparam string|nil verified_email the address to which claims.email_verified refers; nil if it is unknown
local function add_extra_claims(user, claims, verified_email)
    -- Suppose that the ID token names boss@a.test, and userinfo says that ann@a.test is verified. The ID token's address wins, so
    -- copying email_verified would mark the wrong address as verified.
    if user.claims.email ~= nil and user.claims.email ~= verified_email then
        claims.email_verified = nil
    end
    local added = false
    for name, value in pairs(claims) do
        if not TOKEN_METADATA[name] and find_claim(user.claims, name) == nil then
            user.claims[name] = value
            user.extra_claim_names[name] = 1 -- 1 is shorter than true in the session cookie
            added = true
        end
    end
    return added
end

--- After a failed userinfo call, copy the extra claims from the user's existing session instead. How long the user keeps them depends on
-- the failure:
--   an outage, such as a timeout or a 503   for as long as the outage lasts
--   a rejection, such as a 401              for USERINFO_GRACE_SECONDS
-- @tparam table previous the user's existing session
local function keep_previous_claims(user, previous, failure)
    local rejected_since = previous.doubted -- the session cookie stores userinfo_rejected_since under this name
    local is_rejection = not failure.temporary
    if is_rejection then
        rejected_since = rejected_since or math.floor(ngx.now())
        if ngx.now() >= rejected_since + USERINFO_GRACE_SECONDS then
            return
        end
    end
    local _, previous_extra_claims = split_claims(previous)
    local reused_any = add_extra_claims(user, previous_extra_claims, previous.claims.email)
    if reused_any then
        user.userinfo_rejected_since = rejected_since
        user.should_retry_userinfo = true
    end
end

function _M.new(provider_client)
    local self = {}

    --- Check an ID token (OpenID Connect Core, sections 3.1.3.7 and 12.2).
    -- @tparam table expected the values that the token must match:
    --   nonce   the nonce of the browser redirect; nil if a refresh token was used
    --   claims  the claims of the existing session; nil for a new login
    local function verify_id_token(conf, provider, r, id_token, expected)
        if type(id_token) ~= "string" or id_token == "" then
            return nil, { why = "the ID token is missing" }
        end
        local options = conf
        local token_claims, why, status = provider_client.verify(provider, id_token, { conf.clientID }, r, options)
        if not token_claims then
            -- A bad token (401) is a permanent failure, and a token that could not be checked (429 or 503) is a temporary one. An unknown
            -- signing key counts as temporary too, because the provider may have just added that key.
            local temporary = status ~= 401 or why == UNKNOWN_KEY
            return nil, { why = "the ID token is refused: " .. why, temporary = temporary }
        elseif expected.nonce and token_claims.nonce ~= expected.nonce then
            return nil, { why = "the ID token has the nonce of another login" }
        elseif token_claims.azp and token_claims.azp ~= conf.clientID then -- azp is the "authorized party"
            return nil, { why = "the ID token was issued to another client" }
        end
        local user_changed = expected.claims and token_claims.sub ~= expected.claims.sub
        if type(token_claims.sub) ~= "string" or user_changed then
            return nil, { why = "the ID token names no user, or a different user than before" }
        end
        local claims = {}
        for name, value in pairs(token_claims) do
            if not TOKEN_METADATA[name] then
                claims[name] = value
            end
        end
        return claims
    end

    --- Add the claims that the provider puts only into its access token, such as Keycloak's roles.
    -- That token is addressed to some API and not to this client, so its audience is not checked. Its azp and sub must match, if present.
    local function add_access_token_claims(conf, provider, r, access_token, user)
        local options = { failures = conf.failures, optional = OPTIONAL_IN_ACCESS_TOKEN }
        local token_claims = provider_client.verify(provider, access_token, ANY_AUDIENCE, r, options)
        if not token_claims then
            return
        end
        local names_other_client = token_claims.azp and token_claims.azp ~= conf.clientID
        local names_other_user = token_claims.sub and token_claims.sub ~= user.claims.sub
        if names_other_client or names_other_user then
            return
        end
        local wanted = {}
        for _, name in ipairs(conf.accessTokenClaims) do
            wanted[name] = token_claims[name]
        end
        add_extra_claims(user, wanted) -- no email is passed, so email_verified is not copied if the user already has an address
    end

    local function fetch_userinfo(conf, provider, r, access_token, sub)
        local response, err = provider_client.call(provider.userinfo, r, {
            method = "GET", headers = { authorization = "Bearer " .. access_token },
            timeout = CALL_TIMEOUT,
        })
        local failure = outage.of_userinfo(response, err)
        if failure then
            return nil, failure
        end
        if response.status ~= 200 then
            return nil, { why = NO_USERINFO_PREFIX .. "status " .. response.status }
        end
        local claims = json.object(response.body)
        if not claims then
            local jwt = response.body:match("^%S*")
            local options = { failures = conf.failures, optional = OPTIONAL_IN_USERINFO }
            local why
            claims, why = provider_client.verify(provider, jwt, { conf.clientID }, r, options)
            if not claims then
                return nil, { why = NO_USERINFO_PREFIX .. why }
            end
        end
        if claims.sub ~= sub then
            return nil, { why = NO_USERINFO_PREFIX .. "it names another user" }
        end
        return claims
    end

    local function add_userinfo(conf, provider, r, access_token, user, previous)
        local claims, failure = fetch_userinfo(conf, provider, r, access_token, user.claims.sub)
        if claims then
            add_extra_claims(user, claims, claims.email)
            return nil
        end
        if previous.claims then
            keep_previous_claims(user, previous, failure)
        elseif not has_required_claims(conf, user.claims, r) then
            -- The call has failed for a new login, and claims that the policies need are missing. If the provider is down, the login fails.
            -- If it has rejected the call, the user logs in without these claims, and the call is retried soon.
            if failure.temporary then
                return failure
            end
            user.should_retry_userinfo = true
        end
        ngx.log(ngx.WARN, "policy ", conf.policy, ": ", failure.why)
        return nil
    end

    --- This function yields.
    -- @tparam table tokens the response of the token endpoint
    -- @tparam table previous depends on where the tokens come from:
    --   a refresh token                              the existing session, with its `claims`
    --   a browser redirect for a new login           only the `nonce` of that redirect, and no `claims`
    --   a browser redirect for an existing session   the session, plus the `nonce`
    function self.read(conf, provider, r, tokens, previous)
        local user = { extra_claim_names = {} }
        local failure
        local is_refresh = not previous.nonce
        if is_refresh and not tokens.id_token then -- a refresh response may omit the ID token
            user.claims = split_claims(previous) -- the first result: the claims of the old ID token
        else
            user.claims, failure = verify_id_token(conf, provider, r, tokens.id_token, previous)
        end
        if failure then
            return nil, failure
        end
        if conf.accessTokenClaims then
            add_access_token_claims(conf, provider, r, tokens.access_token, user)
        end
        -- The access token goes into an Authorization header, so skip userinfo unless the token consists of visible ASCII characters.
        if provider.userinfo and not tokens.access_token:find(NOT_VISIBLE_ASCII) then
            failure = add_userinfo(conf, provider, r, tokens.access_token, user, previous)
        end
        if failure then
            return nil, failure
        end
        return user, nil
    end

    return self
end

return _M

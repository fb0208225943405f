--- Collects a user's claims from the OIDC provider's tokens and userinfo endpoint. If several sources have the same claim, the ID token
-- wins, then the access token, then userinfo. The result is a `user` table:
--
--   claims   the merged claims
--   info     the set of claim names that did not come from the ID token
--   doubted  the time since which userinfo has been rejecting the calls, or nil
--   retry    true if userinfo has failed and should be called again soon
--
-- A session has the first three fields too. A `failure` is a table with the message `why` and the flag `temporary`.
-- `conf` is a policy's OIDC configuration, and `r` is the request. conf.failures is the store that rate-limits invalid tokens.
local find_claim = require("headgate.pdk.claims").find
local json = require "headgate.filter.authenticate.json"
local outage = require "headgate.filter.authenticate.oidc.outage"
local sessions = require "headgate.filter.authenticate.oidc.session"
local UNKNOWN_KEY = require("headgate.filter.authenticate.provider").UNKNOWN_KEY

local _M = {}

local CALL_TIMEOUT = 10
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

--- Report whether every claim that the policies use is present.
local function has_required_claims(conf, claims, r)
    for name in pairs(sessions.used_claims(conf, r)) do -- the keys are the claim names that the host's policies use
        if find_claim(claims, name) == nil then
            return false
        end
    end
    return true
end

--- Split the claims of a session by their origin.
-- @treturn table the claims from the ID token, which only a new ID token can update
-- @treturn table the claims from the access token and from userinfo
local function split_claims(session)
    local from_id_token = { sub = session.claims.sub, iss = session.claims.iss }
    local others = {}
    for name, value in pairs(session.claims) do
        if session.info[name] then
            others[name] = value
        else
            from_id_token[name] = value
        end
    end
    return from_id_token, others
end

--- Add claims to a user, without overwriting existing ones. email_verified is ignored if it refers to another address than the user's.
-- @tparam string|nil email the address to which claims.email_verified refers
-- @treturn boolean whether any claim was added
local function add_claims(user, claims, email)
    if user.claims.email ~= nil and user.claims.email ~= email then
        claims.email_verified = nil
    end
    local added = false
    for name, value in pairs(claims) do
        if not TOKEN_METADATA[name] and find_claim(user.claims, name) == nil then
            user.claims[name] = value
            user.info[name] = 1 -- 1 is shorter than true in the session cookie
            added = true
        end
    end
    return added
end

--- Reuse the previous session's userinfo claims after the userinfo call has failed. During an outage, the claims are kept until it
-- ends. If the endpoint rejects the call, they are kept for USERINFO_GRACE_SECONDS.
local function keep_earlier_claims(user, previous, failure)
    local rejected_since = previous.doubted
    if not failure.temporary then
        rejected_since = rejected_since or math.floor(ngx.now())
        if ngx.now() >= rejected_since + USERINFO_GRACE_SECONDS then
            return
        end
    end
    local _, earlier = split_claims(previous)
    if add_claims(user, earlier, previous.claims.email) then
        user.doubted = rejected_since
        user.retry = true
    end
end

--- @tparam table providers verifies tokens and calls the provider's endpoints (provider.lua)
-- @treturn table an object with the function read
function _M.new(providers)
    local self = {}

    --- Check an ID token (OpenID Connect Core, sections 3.1.3.7 and 12.2).
    -- @tparam table expected the values that the token must match:
    --   nonce   the nonce of the browser redirect; nil if a refresh token was used
    --   claims  the claims of the existing session; nil for a new login
    -- @return the claims about the user; or nil and a failure
    local function read_id_token(conf, provider, r, token, expected)
        if type(token) ~= "string" or token == "" then
            return nil, { why = "the ID token is missing" }
        end
        local token_claims, why, status = providers.verify(provider, token, { conf.clientID }, r, conf)
        if not token_claims then
            return nil, {
                why = "the ID token is refused: " .. why,
                -- Only a 401 says that the token itself is bad. Even then an unknown key may be temporary, because key fetches are
                -- rate-limited.
                temporary = status ~= 401 or why == UNKNOWN_KEY,
            }
        elseif expected.nonce and token_claims.nonce ~= expected.nonce then
            return nil, { why = "the ID token has the nonce of another login" }
        elseif token_claims.azp and token_claims.azp ~= conf.clientID then -- azp is the "authorized party"
            return nil, { why = "the ID token was issued to another client" }
        end
        local user_changed = expected.claims and token_claims.sub ~= expected.claims.sub
        if type(token_claims.sub) ~= "string" or user_changed then
            return nil, { why = "the ID token names no user, or another one than before" }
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
    -- The audience of that token is some API, so azp must show that it was issued to this client.
    local function add_access_token_claims(conf, provider, r, token, user)
        -- The nil stands for the list of accepted audiences, and turns that check off.
        local token_claims = providers.verify(provider, token, nil, r,
            { failures = conf.failures, optional = OPTIONAL_IN_ACCESS_TOKEN })
        if not token_claims then -- the token is not a valid JWT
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
        add_claims(user, wanted)
    end

    --- Call the userinfo endpoint, which responds with JSON or with a signed JWT.
    -- @return the claims; or nil and a failure
    local function read_userinfo(conf, provider, r, token, sub)
        local response, err = providers.call(provider.userinfo, r, {
            method = "GET", headers = { authorization = "Bearer " .. token },
            timeout = CALL_TIMEOUT,
        })
        local failure = outage.of_userinfo(response, err) -- nil if the provider is up, even if it rejects the call
        if failure then
            return nil, failure
        end
        local claims, why = nil, "status " .. response.status
        if response.status == 200 then
            claims = json.object(response.body)
            if not claims then
                -- The body is not JSON, so verify it as a JWT, without any trailing whitespace.
                claims, why = providers.verify(provider, response.body:match("^%S*"),
                    { conf.clientID }, r,
                    { failures = conf.failures, optional = OPTIONAL_IN_USERINFO })
            end
        end
        if claims and claims.sub == sub then
            return claims
        end
        return nil, {
            why = "the userinfo endpoint gives no claims of the user: "
                .. (claims and "it names another user" or why),
        }
    end

    --- Add the claims from the userinfo endpoint to a user.
    -- @treturn table|nil a failure, if a login cannot go on without userinfo
    local function add_userinfo(conf, provider, r, token, user, previous)
        local claims, failure = read_userinfo(conf, provider, r, token, user.claims.sub)
        if claims then
            add_claims(user, claims, claims.email)
            return nil
        elseif previous.claims then
            -- The call has failed for an existing session.
            keep_earlier_claims(user, previous, failure)
        elseif not has_required_claims(conf, user.claims, r) then
            -- The call has failed for a new login that lacks needed claims. An outage fails the login. After a rejection, the user
            -- logs in without these claims, and the call is retried soon.
            if failure.temporary then
                return failure
            end
            user.retry = true
        end
        ngx.log(ngx.WARN, "policy ", conf.policy, ": ", failure.why)
        return nil
    end

    --- Collect the user's claims. This function yields.
    -- @tparam table tokens the response of the token endpoint
    -- @tparam table previous the old session, if any, plus `nonce` if the tokens came from a browser redirect
    -- @return the user; or nil and a failure
    function self.read(conf, provider, r, tokens, previous)
        local user = { info = {} }
        local failure
        if not previous.nonce and not tokens.id_token then -- a refresh response may omit the ID token
            user.claims = split_claims(previous) -- keep the claims of the old ID token
        else
            user.claims, failure = read_id_token(conf, provider, r, tokens.id_token, previous)
        end
        if failure then
            return nil, failure
        end
        if conf.accessTokenClaims then
            add_access_token_claims(conf, provider, r, tokens.access_token, user)
        end
        -- The access token goes into a header, so it must consist of visible ASCII characters.
        if provider.userinfo and not tokens.access_token:find("[^!-~]") then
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

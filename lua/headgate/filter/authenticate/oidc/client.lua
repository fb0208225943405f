--- Speaks to the provider as its client: redeems codes and refresh tokens, asks for the user's
-- claims, and revokes. A failure is a table: why, a sentence for the operator; passing, if the
-- provider could not answer; and its error code and description (RFC 6749 section 5.2).
local json = require "headgate.filter.authenticate.json"
local sessions = require "headgate.filter.authenticate.oidc.session"
local UNKNOWN_KEY = require("headgate.filter.authenticate.provider").UNKNOWN_KEY

local _M = {}

local NONE = {}
local CALL_SECONDS, PROBE_SECONDS = 10, 5
-- How long the result of a probe holds.
local UP_SECONDS, DOWN_SECONDS = 2, 5
-- A session is refreshed at least this often, so a user whom the provider blocks is out soon.
local MAX_SECONDS = 300
-- The proxy that made a session refreshes it after this part of its time, before any other does.
local EARLY = 0.75
-- These describe a token, not a user.
local OF_TOKEN = {
    aud = true, azp = true, exp = true, iat = true, nbf = true, jti = true, nonce = true,
    at_hash = true, c_hash = true, s_hash = true, sid = true, session_state = true, typ = true,
}

--- @tparam table fields list of { name, value }; one without a value is left out
function _M.form(fields)
    local parts = {}
    for _, field in ipairs(fields) do
        parts[#parts + 1] = field[2] and field[1] .. "=" .. ngx.escape_uri(field[2]) or nil
    end
    return table.concat(parts, "&")
end

--- Add fields to a URL of the provider, which may have a query.
function _M.url(base, fields)
    return base .. (base:find("?", 1, true) and "&" or "?") .. _M.form(fields)
end

--- @treturn string an error code that is safe to show
function _M.code(text)
    return type(text) == "string" and #text <= 64 and text:match("^[%w_.-]+$") or "unknown_error"
end

local function has(list, wanted)
    for _, value in ipairs(list or NONE) do
        if value == wanted then
            return true
        end
    end
    return false
end

local function text_of(value)
    return type(value) == "string" and value ~= "" and value or nil
end

local function is_down(answer)
    return not answer or answer.status >= 500 or answer.status == 429 or answer.status == 408
end

local function passing(what, answer, err)
    return {
        passing = true,
        why = ("the %s of the provider is unavailable: %s"):format(what,
            answer and "status " .. answer.status or err),
    }
end

--- Make a POST that is authenticated as the client (RFC 6749 section 2.3.1).
local function post(conf, provider, fields)
    local headers = { ["content-type"] = "application/x-www-form-urlencoded" }
    local methods = provider.authMethods
    if not conf.clientSecret
        or has(methods, "client_secret_post") and not has(methods, "client_secret_basic") then
        fields[#fields + 1] = { "client_id", conf.clientID }
        fields[#fields + 1] = { "client_secret", conf.clientSecret }
    else
        headers.authorization = "Basic " .. ngx.encode_base64(
            ngx.escape_uri(conf.clientID) .. ":" .. ngx.escape_uri(conf.clientSecret))
    end
    return { method = "POST", headers = headers, body = _M.form(fields), timeout = CALL_SECONDS }
end

--- Does a token have every claim that a policy names?
local function suffices(conf, claims, r)
    for name in pairs(sessions.named(conf, r)) do
        if claims[name] == nil and claims[name:match("^[^.]*")] == nil then
            return false
        end
    end
    return true
end

--- The claims of an earlier version of a session that only an ID token can renew.
local function from_token(session)
    local claims = {}
    for name, value in pairs(session.claims) do
        if not session.info[name] then
            claims[name] = value
        end
    end
    claims.sub, claims.iss = session.claims.sub, session.claims.iss
    return claims
end

--- @tparam table o providers: see provider.lua; dict: shared; proxy: a name of this one
function _M.new(o)
    local providers, dict = o.providers, o.dict
    local self = {}

    --- Find the provider, if it answers. The daemon would notice an outage only minutes later. Only
    -- this probe decides, because a client can provoke errors of the other endpoints.
    -- @treturn table|nil
    function self.reach(conf, r)
        local provider = providers.get(conf.provider, r)
        if not (provider and provider.authorizationURL) then
            return nil
        end
        local probed, down = "oidc probed " .. conf.provider, "oidc down " .. conf.provider
        if dict:add(probed, true, PROBE_SECONDS) then
            local answer, err = providers.call(provider.jwks, r,
                { method = "GET", timeout = PROBE_SECONDS })
            if is_down(answer) and not dict:get(down) then
                ngx.log(ngx.ERR, "policy ", conf.policy, ": ", passing("key set", answer, err).why)
            end
            dict:set(down, is_down(answer))
            dict:set(probed, true, is_down(answer) and DOWN_SECONDS or UP_SECONDS)
        end
        return not dict:get(down) and provider or nil
    end

    --- Exchange a code or a refresh token.
    -- @treturn[1] table the answer of the token endpoint
    -- @treturn[2] nil
    -- @treturn[2] table a failure
    function self.redeem(conf, provider, r, fields)
        local answer, err = providers.call(provider.token, r, post(conf, provider, fields))
        if is_down(answer) then
            return nil, passing("token endpoint", answer, err)
        end
        local tokens = json.object(answer.body or "") or NONE
        if answer.status == 200 and text_of(tokens.access_token) then
            return tokens
        end
        local code = _M.code(tokens.error or answer.status == 401 and "invalid_client")
        return nil, {
            code = code, description = tokens.error_description,
            why = ("the token endpoint of the provider answers %d %s"):format(answer.status, code),
        }
    end

    --- Check an ID token (OpenID Connect Core, sections 3.1.3.7 and 12.2).
    -- @tparam table expected nonce at a login, and the earlier claims at a refresh
    local function identity(conf, provider, r, token, expected)
        local all, why, status = providers.verify(provider, token or "", { conf.clientID }, r, conf)
        if not all then
            return nil, {
                why = token and "the ID token is refused: " .. why or "the ID token is missing",
                passing = status ~= 401 or why == UNKNOWN_KEY, -- keys are not fetched at will
            }
        elseif expected.nonce and all.nonce ~= expected.nonce then
            return nil, { why = "the ID token has the nonce of another login" }
        elseif all.azp and all.azp ~= conf.clientID then
            return nil, { why = "the ID token was issued to another client" }
        elseif not text_of(all.sub) or expected.claims and all.sub ~= expected.claims.sub then
            return nil, { why = "the ID token names no user, or another one than before" }
        end
        local claims = {}
        for name, value in pairs(all) do
            if not OF_TOKEN[name] then
                claims[name] = value
            end
        end
        return claims
    end

    --- Add the claims that many providers give only at their userinfo endpoint.
    -- @treturn[1] table the set of those that were added
    local function add_userinfo(conf, provider, r, tokens, claims)
        if not provider.userinfo or tokens.access_token:find("[^!-~]") then
            return NONE
        end
        local answer, err = providers.call(provider.userinfo, r, {
            method = "GET", headers = { authorization = "Bearer " .. tokens.access_token },
            timeout = CALL_SECONDS,
        })
        if is_down(answer) and not suffices(conf, claims, r) then
            return nil, passing("userinfo endpoint", answer, err)
        end
        local info = answer and answer.status == 200 and json.object(answer.body or "")
        if not info or info.sub ~= claims.sub then
            ngx.log(ngx.WARN, "policy ", conf.policy, ": the userinfo endpoint gives no claims of ",
                "the user (", answer and answer.status or err, "); only the ID token counts")
            return NONE
        end
        if claims.email ~= nil and claims.email ~= info.email then
            info.email_verified = nil -- it speaks of another address
        end
        local names = {}
        for name, value in pairs(info) do
            if claims[name] == nil and not OF_TOKEN[name] then
                claims[name], names[name] = value, 1
            end
        end
        return names
    end

    --- Set when a session is to be refreshed.
    function self.schedule(session, seconds)
        local now = ngx.now()
        session.proxy, session.due, session.late = o.proxy, now + seconds * EARLY, now + seconds
        return session
    end

    --- Make a session of the answer of the token endpoint.
    -- @tparam table before the session at a refresh; at a login, its id, began and the nonce
    -- @return the session; or nil and a failure
    function self.session(conf, provider, r, tokens, before)
        local claims, info, failure
        if before.claims and not tokens.id_token then
            claims = from_token(before)
        else
            claims, failure = identity(conf, provider, r, text_of(tokens.id_token), before)
        end
        if claims then
            info, failure = add_userinfo(conf, provider, r, tokens, claims)
        end
        if failure then
            return nil, failure
        end
        local seconds = tonumber(tokens.expires_in)
        return self.schedule({
            id = before.id, began = before.began, claims = claims, info = info,
            token = text_of(tokens.refresh_token) or before.token,
        }, seconds and seconds >= 1 and math.min(seconds, MAX_SECONDS) or MAX_SECONDS)
    end

    --- Revoke a refresh token (RFC 7009), so that a copy of its cookie ends at its next refresh.
    function self.revoke(conf, provider, r, token)
        if not provider.revocation then
            return
        end
        local answer, err = providers.call(provider.revocation, r,
            post(conf, provider, { { "token", token }, { "token_type_hint", "refresh_token" } }))
        if not answer or answer.status ~= 200 then
            ngx.log(ngx.WARN, "policy ", conf.policy, ": the provider has not revoked a refresh ",
                "token: ", answer and answer.status or err)
        end
    end

    return self
end

return _M

--- Refreshes OIDC sessions with their refresh token (session.token).
--
-- A provider that rotates refresh tokens ends the login if a token is used twice, but a browser sends many parallel requests with the
-- same cookie. So only one request calls the provider. The other requests read its result from a shared dict, and the other gateway
-- hosts receive a copy.
--
-- Each refresh produces a new version of the session, with the same session.id.
--
-- A version is valid until the time session.late. The host that has created it starts the refresh a little earlier, at session.due.
local private_response = require "headgate.pdk.private_response"
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"

local _M = {}

-- For each version of a session, the dict holds the encrypted next version, or one of these states.
local IN_PROGRESS = 1 -- a request is calling the provider; this entry is the lock
local ENDED = 2 -- the user must log in again
local POSTPONED = 3 -- there is no next version yet, so the old version stays in use
-- The lock lasts longer than all HTTP calls of one refresh can take.
local LOCK_SECONDS = 60
local POLL_SECONDS = 0.02
-- How long the result is kept. The response with the new cookie may be slow or lost, so the browser may keep sending the old cookie.
local RESULT_SECONDS = 120
-- How long to wait after a temporary failure before calling the provider again.
local RETRY_SECONDS = 10
-- A request with an outdated cookie follows at most this many refreshes to reach the current version.
local MAX_VERSIONS_BEHIND = 8

function _M.new(deps)
    local client, dict = deps.client, deps.dict
    local self = {}

    --- Return the time at which this proxy refreshes a session. The lock covers only one gateway host, so it cannot keep two hosts from
    -- using the same refresh token. Instead, one host gets a head start.
    function self.due(session)
        if not session.token then
            return math.huge
        end
        local is_created_here = session.proxy == deps.proxy
        return is_created_here and session.due or session.late
    end

    local function refresh_at_provider(conf, provider, r, session)
        local tokens, failure = client.redeem(conf, provider, r,
            { { "grant_type", "refresh_token" }, { "refresh_token", session.token } })
        local refreshed
        if tokens then
            refreshed, failure = client.build_session(conf, provider, r, tokens, session)
        end
        if refreshed then
            local cookie_value = sessions.seal(conf, r, refreshed) -- encrypts the session for its cookie, only to see whether it fits
            if not cookie_value then
                return ENDED
            end
            return refreshed
        end
        -- invalid_grant is routine: the refresh token has expired or was revoked.
        ngx.log(failure.code == "invalid_grant" and ngx.INFO or ngx.ERR, "policy ", conf.policy,
            ": a session is not refreshed: ", failure.why)
        -- The provider may have issued new tokens that cannot be verified right now. The old refresh token is then used up, so the new one
        -- must not be lost. Make a next version with the old claims and the new refresh token, and refresh it again soon.
        local has_new_refresh_token = tokens and type(tokens.refresh_token) == "string"
        if has_new_refresh_token and failure.temporary then
            session.token = tokens.refresh_token
            return client.schedule(session, RETRY_SECONDS)
        end
        return failure.temporary and POSTPONED or ENDED
    end

    --- When nginx discards a coroutine, closures lose the locals of its running functions. So this function must have returned.
    local function lock_releaser(result_key)
        return function()
            if dict:get(result_key) == IN_PROGRESS then
                dict:delete(result_key)
            end
        end
    end

    local function refresh_and_share(conf, provider, r, session, result_key, associated_data)
        local run_cleanup_now = deps.defer(lock_releaser(result_key)) -- for a request that ends before there is a result
        local result = refresh_at_provider(conf, provider, r, session)
        local is_session = type(result) == "table"
        local encrypted_session = is_session and seal.encrypt(conf.secret, associated_data, result)
        local ttl = result == POSTPONED and RETRY_SECONDS or RESULT_SECONDS
        dict:set(result_key, encrypted_session or result, ttl)
        -- Use up the cleanup while it is harmless, because the result has replaced the lock. Later, it could delete another request's lock.
        run_cleanup_now()
        if encrypted_session and deps.group then
            deps.group:copy("LOGIN", result_key, encrypted_session, RESULT_SECONDS)
        end
        return result
    end

    local function next_version(conf, r, session)
        -- The next version is stored encrypted, so that the dict exposes no credentials. The encryption is bound to `associated_data`
        -- (AEAD), so decrypting needs the same text again. That text includes the old refresh token, so only a request with the old cookie
        -- can read the next version.
        local associated_data = sessions.associated_data(conf, r, "after " .. session.token, session.domain)
        -- session.late changes with each refresh, so it identifies the version.
        local result_key = "oidc next " .. session.id .. " " .. session.late
        local other_request_has_started = dict:get(result_key) ~= nil
        if not other_request_has_started then
            local provider = client.reachable_provider(conf, r)
            local has_lock = provider and dict:add(result_key, IN_PROGRESS, LOCK_SECONDS) -- dict:add succeeds for only one request
            if has_lock then
                return refresh_and_share(conf, provider, r, session, result_key, associated_data)
            end
        end
        -- Either another request has taken the lock, or the provider is down. Wait for the other request's result, if there is one.
        local stored = dict:get(result_key)
        while stored == IN_PROGRESS do
            if ngx.now() < session.late then
                return POSTPONED -- the current version is still valid, so do not wait
            end
            ngx.sleep(POLL_SECONDS)
            stored = dict:get(result_key)
        end
        if type(stored) == "string" then
            return seal.decrypt(conf.secret, associated_data, stored) or ENDED
        end
        return stored or POSTPONED -- nothing is stored if the provider is down
    end

    --- This function yields.
    -- @treturn table|nil the refreshed session; the old session while the provider is down; nil if the provider has ended it
    function self.renew(conf, r, session)
        local changed = false
        -- A cookie can be several versions behind, so its next version may be due too. Continue until a version is not due.
        for _ = 1, MAX_VERSIONS_BEHIND do
            local result = next_version(conf, r, session)
            if result == ENDED then
                return nil
            elseif result == POSTPONED then
                break
            end
            session = result
            changed = true
            if ngx.now() < self.due(session) then
                break
            end
        end
        local cookie_value = changed and sessions.seal(conf, r, session)
        if cookie_value then
            sessions.send(conf, r, session, cookie_value)
            private_response.mark(r)
        end
        return session
    end

    return self
end

return _M

--- Renews OIDC sessions with their refresh token (session.token).
--
-- A provider that rotates refresh tokens ends the login if a token is used twice, but a browser sends many parallel requests with the
-- same cookie. So only one request calls the provider. The other requests read its result from a shared dict, and the other gateway
-- hosts receive a copy.
--
-- `conf` is a policy's OIDC configuration, and `r` is the request. To "seal" a value means to encrypt and authenticate it:
-- Each refresh produces a new "version" of the session, with the same session.id.
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"

local _M = {}

-- For each version of a session, the dict holds the encrypted next version or one of these states: a refresh is running, the session
-- has ended, or the refresh has failed temporarily.
local BUSY, ENDED, POSTPONED = 1, 2, 3
-- The lock lasts longer than all HTTP calls of one refresh can take.
local LOCK_SECONDS = 60
local POLL_SECONDS = 0.02
-- How long the result is kept. The response with the new cookie may be slow or lost, so the browser may keep sending the old cookie.
local RESULT_SECONDS = 120
local RETRY_SECONDS = 10
-- A request with an outdated cookie follows at most this many refreshes to reach the current version.
local MAX_STEPS = 8

--- @tparam table deps
--   client: the OAuth client (client.lua)
--   dict: a dict that all workers share
--   group: sends entries to the other gateway hosts; nil on a single host
--   proxy: the name of this proxy
--   defer(cleanup): returns a function that runs cleanup, which also runs if the request is aborted
-- @treturn table due(session) and renew(conf, r, session)
function _M.new(deps)
    local client, dict = deps.client, deps.dict
    local self = {}

    --- Return the time at which this proxy refreshes a session. There is no lock between hosts, so the proxy that created this version
    -- goes first, at the time session.due. All other proxies wait until session.late, when the version stops being valid.
    function self.due(session)
        if not session.token then
            return math.huge
        end
        return session.proxy == deps.proxy and session.due or session.late
    end

    --- @return the next version of the session, ENDED or POSTPONED
    local function refresh_at_provider(conf, provider, r, session)
        local tokens, failure = client.redeem(conf, provider, r,
            { { "grant_type", "refresh_token" }, { "refresh_token", session.token } })
        local renewed
        if tokens then
            renewed, failure = client.session(conf, provider, r, tokens, session)
        end
        if renewed then
            local fits_into_cookie = sessions.seal(conf, r, renewed)
            if not fits_into_cookie then
                return ENDED
            end
            return renewed
        end
        -- invalid_grant is routine: the refresh token has expired or was revoked.
        ngx.log(failure.code == "invalid_grant" and ngx.INFO or ngx.ERR, "policy ", conf.policy,
            ": a session is not refreshed: ", failure.why)
        -- The provider has issued new tokens, but they cannot be verified right now. Keep the old claims, and try again soon.
        if tokens and failure.temporary and type(tokens.refresh_token) == "string" then
            session.token = tokens.refresh_token -- the old token is no longer valid
            return client.schedule(session, RETRY_SECONDS) -- returns the session, with new times in `due` and `late`
        end
        return failure.temporary and POSTPONED or ENDED
    end

    --- Refresh a session, or use the result of another request that has started first.
    -- @return the next version of the session, ENDED or POSTPONED
    local function next_version(conf, r, session)
        -- The result can only be decrypted with the old refresh token, so the dict exposes no credentials.
        local associated_data = sessions.associated_data(conf, r, "after " .. session.token, session.domain)
        -- session.late changes with each refresh, so it identifies the version.
        local key = "oidc next " .. session.id .. " " .. session.late
        local stored = dict:get(key)
        -- If nobody has started this refresh and the provider is up, take the lock and refresh. dict:add succeeds for only one request.
        local provider = not stored and client.reach(conf, r) -- reach returns the provider, or nil if it is down
        local has_lock = provider and dict:add(key, BUSY, LOCK_SECONDS)
        if has_lock then
            local unlock = deps.defer(function()
                if dict:get(key) == BUSY then -- the request has ended without a result
                    dict:delete(key)
                end
            end)
            local result = refresh_at_provider(conf, provider, r, session)
            local sealed = type(result) == "table" and seal.encrypt(conf.secret, associated_data, result)
            local ttl = result == POSTPONED and RETRY_SECONDS or RESULT_SECONDS
            dict:set(key, sealed or result, ttl)
            unlock()
            if sealed and deps.group then
                deps.group:copy("LOGIN", key, sealed, RESULT_SECONDS) -- "LOGIN" is the message type
            end
            return result
        end
        -- Otherwise use the result of the request that holds the lock.
        stored = dict:get(key)
        while stored == BUSY do
            if ngx.now() < session.late then
                return POSTPONED -- the current version is still valid, so do not wait
            end
            ngx.sleep(POLL_SECONDS)
            stored = dict:get(key)
        end
        if type(stored) == "string" then
            return seal.decrypt(conf.secret, associated_data, stored) or ENDED
        end
        return stored or POSTPONED -- nothing is stored if the provider is down
    end

    --- Refresh a session that is due, and send the new cookie to the browser. This function yields.
    -- @treturn table|nil the refreshed session; the old session while the provider is down; nil if the provider has ended it
    function self.renew(conf, r, session)
        local changed = false
        -- The next version may itself be due, so continue until one is current.
        for _ = 1, MAX_STEPS do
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
            -- No shared cache may store the cookie, whatever the backend or the route says.
            r:after_filters(function() r.response.add("Cache-Control", "private") end)
        end
        return session
    end

    return self
end

return _M

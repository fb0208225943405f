--- Refreshes sessions. A provider that rotates refresh tokens ends a login whose token it gets
-- twice, and a browser sends many requests with the same cookie. So one request refreshes, and the
-- others take its result from a shared dict. The other hosts of the group get a copy of it.
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"

local _M = {}

-- What the dict holds for a version of a session, unless it holds the next version.
local BUSY, ENDED, POSTPONED = 1, 2, 3
-- Longer than all calls of one refresh can take.
local BUSY_SECONDS, POLL_SECONDS = 60, 0.02
-- The response with the new cookie may be slow, or never arrive.
local RESULT_SECONDS = 120
local RETRY_SECONDS = 10
-- How many versions a cookie may be behind.
local MAX_STEPS = 8

--- @tparam table o client: see client.lua; dict: shared; group: pdk.group; proxy: its own name;
--   defer: pdk.defer
-- @treturn table due(session) and renew(conf, r, session)
function _M.new(o)
    local client, dict = o.client, o.dict
    local self = {}

    --- When this proxy refreshes a session. Proxies share no lock, so the one that has made the
    -- session comes first.
    function self.due(session)
        if not session.token then
            return math.huge
        end
        return session.proxy == o.proxy and session.due or session.late
    end

    --- @return the next version of the session, ENDED or POSTPONED
    local function ask(conf, provider, r, session)
        local tokens, failure = client.redeem(conf, provider, r,
            { { "grant_type", "refresh_token" }, { "refresh_token", session.token } })
        local renewed
        if tokens then
            renewed, failure = client.session(conf, provider, r, tokens, session)
        end
        if renewed then
            return sessions.seal(conf, r, renewed) and renewed or ENDED
        end
        ngx.log(failure.code == "invalid_grant" and ngx.INFO or ngx.ERR, "policy ", conf.policy,
            ": a session is not refreshed: ", failure.why)
        if tokens and failure.passing and type(tokens.refresh_token) == "string" then
            session.token = tokens.refresh_token -- the old one is spent
            return client.schedule(session, RETRY_SECONDS)
        end
        return failure.passing and POSTPONED or ENDED
    end

    --- @return as ask, from whichever request asks first
    local function successor(conf, r, session)
        -- The dict holds no credential: the result opens only for who has the old token.
        local bound = sessions.bound(conf, r, "after " .. session.token, session.domain)
        local key = "oidc next " .. session.id .. " " .. session.late
        local known = dict:get(key)
        local provider = not known and client.reach(conf, r)
        if provider and dict:add(key, BUSY, BUSY_SECONDS) then
            local unlock = o.defer(function()
                if dict:get(key) == BUSY then -- the request has ended without a result
                    dict:delete(key)
                end
            end)
            local result = ask(conf, provider, r, session)
            local sealed = type(result) == "table" and seal.close(conf.secret, bound, result)
            dict:set(key, sealed or result, result == POSTPONED and RETRY_SECONDS or RESULT_SECONDS)
            unlock()
            if sealed and o.group then
                o.group:copy("LOGIN", key, sealed, RESULT_SECONDS)
            end
            return result
        end
        known = dict:get(key)
        while known == BUSY do
            if ngx.now() < session.late then
                return POSTPONED -- this version is still good, so nobody waits
            end
            ngx.sleep(POLL_SECONDS)
            known = dict:get(key)
        end
        if type(known) == "string" then
            return seal.open(conf.secret, bound, known) or ENDED
        end
        return known or POSTPONED
    end

    --- Refresh a session that is due, and give the browser the new cookie. It yields.
    -- @treturn table|nil the session to go on with: the same while the provider is down, and nil if
    --   the provider has ended it
    function self.renew(conf, r, session)
        local changed = false
        for _ = 1, MAX_STEPS do
            local result = successor(conf, r, session)
            if result == ENDED then
                return nil
            elseif result == POSTPONED then
                break
            end
            session, changed = result, true
            if ngx.now() < self.due(session) then
                break
            end
        end
        local value = changed and sessions.seal(conf, r, session)
        if value then
            sessions.send(conf, r, session, value)
            -- No shared cache may store the cookie, whatever the backend or the route says.
            r:after_filters(function() r.response.add("Cache-Control", "private") end)
        end
        return session
    end

    return self
end

return _M

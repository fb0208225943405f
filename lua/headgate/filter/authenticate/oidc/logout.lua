--- Logs a browser out: first from this hostname, then from the identity provider (OpenID Connect RP-Initiated Logout).
--
-- Sessions live only in cookies, so a logout also puts the session ID on a revocation list, conf.logouts. The gateway hosts that form a
-- high-availability group send each other these entries.
local oauth = require "headgate.filter.authenticate.oidc.client"
local page = require "headgate.filter.authenticate.oidc.page"
local sessions = require "headgate.filter.authenticate.oidc.session"

local _M = {}

local LOGGED_OUT_TITLE = "Logged out"
local KEY_PREFIX = "oidc ended "
local MESSAGE_TYPE = "LOGIN"

--- Messages of MESSAGE_TYPE carry both logouts and refreshed sessions, so the receiver tells them apart by their key.
function _M.is_revocation_key(key)
    return key:sub(1, #KEY_PREFIX) == KEY_PREFIX
end

--- A cross-site request, an image or a prefetch must not end a session.
local function is_user_initiated(r)
    local site = r.get("http_sec_fetch_site")
    -- The request must come from this site, or from the address bar ("none").
    if site and site ~= "same-origin" and site ~= "none" then
        return false
    end
    if r.get("http_sec_purpose") then -- a prefetch
        return false
    end
    local method = r.get("request_method")
    if method == "GET" then
        return r.get("http_sec_fetch_dest") ~= "image"
    end
    return method == "POST"
end

local function provider_logout_url(conf, provider, r, id_token)
    local custom_logout = conf.logout -- set for providers with a non-standard logout
    if custom_logout and custom_logout.returnParameter then
        -- returnParameter is the query parameter for the URL to come back to. If the provider requires that URL (needsReturn), it
        -- defaults to the root of this host.
        local origin = custom_logout.needsReturn and page.origin(r)
        local root_url = origin and origin .. "/"
        return oauth.url(custom_logout.url, {
            { "client_id", conf.clientID },
            { custom_logout.returnParameter, conf.afterLogout or root_url },
        })
    elseif custom_logout then
        return custom_logout.url
    elseif not provider.endSessionURL then
        return conf.afterLogout
    end
    return oauth.url(provider.endSessionURL, {
        { "client_id", conf.clientID }, { "id_token_hint", id_token },
        { "post_logout_redirect_uri", conf.afterLogout },
    })
end

function _M.new(deps)
    local self = {}

    --- Deleting the cookie is not enough for a logout, because a response that was still in flight can set it again.
    function self.is_logged_out(conf, session)
        local key = KEY_PREFIX .. session.id
        if conf.logouts:get(key) then
            return true
        end
        -- If the revocation list runs out of room, its entries are dropped, and reset_at() returns the time of that. Any session that began
        -- earlier may have been on the list, so fail closed.
        local reset_at = conf.logouts:reset_at()
        return reset_at ~= nil and session.began <= reset_at
    end

    function self.end_session(conf, r, session)
        sessions.delete(conf, r, "session")
        if session then
            local key = KEY_PREFIX .. session.id
            conf.logouts:set(key, true, conf.lifetime)
            if deps.group then
                -- The entry needs no value of its own, so the value carries the namespace whose quota it counts against.
                deps.group:copy(MESSAGE_TYPE, key, conf.logouts.namespace, conf.lifetime)
            end
        end
    end

    local function log_out(conf, r)
        local session = sessions.read(conf, r)
        -- The provider's logout needs the ID token as id_token_hint. A second cookie stores it for this purpose.
        local id_token = sessions.read_id_token(conf, r, session)
        if not session and not id_token then
            return nil
        end
        self.end_session(conf, r, session)
        local provider = deps.client.reachable_provider(conf, r)
        if not provider then
            return nil, true -- keep the cookie with the ID token, so the user can retry
        end
        sessions.delete(conf, r, "hint") -- the cookie with the ID token
        local refresh_token = session and session.token
        if refresh_token then
            deps.client.revoke(conf, provider, r, refresh_token)
        end
        return provider_logout_url(conf, provider, r, id_token)
    end

    function self.handle_request(confs, r)
        if not is_user_initiated(r) then
            return page.show(r, 403, "Log out?", "You are still logged in.",
                { "Log out", page.LOGOUT })
        end
        -- The browser can follow only one redirect, so use the first URL.
        local redirect_url, is_any_provider_down
        for _, conf in ipairs(confs) do
            local url, is_provider_down = log_out(conf, r)
            redirect_url = redirect_url or url
            is_any_provider_down = is_any_provider_down or is_provider_down
        end
        -- A subresource request, such as one that a script has sent, cannot follow a redirect to the provider. It gets a page instead.
        if redirect_url and not page.is_subresource(r) then
            return page.redirect(r, redirect_url)
        elseif is_any_provider_down then
            return page.show(r, 200, LOGGED_OUT_TITLE, "You are logged out of this site. The provider does not "
                .. "answer, so you may still be logged in there.", { "Try again", page.LOGOUT })
        end
        return page.show(r, 200, LOGGED_OUT_TITLE, "You are logged out of this site.")
    end

    return self
end

return _M

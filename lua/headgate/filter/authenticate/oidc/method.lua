--- The method oidc: admits browsers that have a session, and sends others to the provider.
-- docs/design/0033-login.md gives the reasons.
local base64url = require "headgate.filter.authenticate.base64url"
local clients = require "headgate.filter.authenticate.oidc.client"
local cookies = require "headgate.pdk.cookies"
local credentials = require "headgate.pdk.credentials"
local forbidden = require "headgate.filter.authenticate.oidc.forbidden"
local logins = require "headgate.filter.authenticate.oidc.login"
local logouts = require "headgate.filter.authenticate.oidc.logout"
local memory = require "headgate.pdk.memory"
local page = require "headgate.filter.authenticate.oidc.page"
local providers = require "headgate.filter.authenticate.provider"
local recheck = require "headgate.filter.authenticate.oidc.recheck"
local refreshes = require "headgate.filter.authenticate.oidc.refresh"
local sessions = require "headgate.filter.authenticate.oidc.session"
local tokens = require "headgate.filter.authenticate.oidc.tokens"

local max, min = math.max, math.min

local _M = { title = "a login", paths = { page.CALLBACK, page.LOGOUT } }

-- How long a worker admits a Cookie header without opening it again. It notices a logout then.
local REMEMBER_SECONDS = 5
-- A session that is due and was not refreshed is looked at again after this time.
local DUE_SECONDS = 1
-- The beginning of a sealed text is random, and short enough to be a key.
local KEY_LENGTH = 16

local function prepare(pdk, conf, entry)
    conf.failures = pdk.store("rates", entry.policy)
    conf.logouts = pdk.store("logouts", entry.policy)
    conf.policy, conf.secret = entry.policy, assert(base64url.decode(conf.key))
    sessions.prepare(conf, pdk.max_header_bytes)
    conf.scope = conf.key .. conf.id .. conf.policy
    conf.marker = conf.id:sub(-6) .. "=" -- a shorter text is found sooner, and open() is exact
end

--- The key under which a worker remembers a Cookie header, or nil if it has no session of a login.
local function memory_key(conf, header)
    local _, last = header:find(conf.marker, 1, true)
    return last and header:sub(last + 1, last + KEY_LENGTH)
end

--- The claims that requests get. The cookie keeps what the provider has said, so that removing
-- trustEmail from a policy also affects existing sessions.
local function claims_of(conf, session)
    if conf.trustEmail then
        session.claims.email_verified = true
    end
    return session.claims
end

--- Tell `headgate explain` which provider was recognized, and how a deleted user is noticed.
local function explain(conf)
    return ("the login has the settings of the provider %s, and checks sessions %s"):format(
        conf.providerName or "generic",
        conf.expectsRefresh and "by refresh token" or "by a redirect at page loads")
end

local function is_early(conf)
    return not conf.forwardTokens
end

local function refuse()
    return 401, 'Cookie realm="login"'
end

function _M.new(pdk)
    local o = {
        providers = providers.new(pdk), dict = ngx.shared.headgate_logins,
        now = pdk.now, group = pdk.group,
        defer = pdk.defer,
        proxy = base64url.encode(pdk.sign("oidc proxy"):sub(1, 6)),
    }
    function o.count_login(conf, result)
        pdk.counter("logins_total", conf.policy, result)()
    end
    function o.count_missing_refresh_token(conf)
        pdk.counter("missing_refresh_tokens_total", conf.policy)()
    end
    o.client = clients.new(o)
    o.logout = logouts.new(o)
    local login, logout, refresh = logins.new(o), o.logout, refreshes.new(o)
    local admitted = memory.new(pdk.now)
    -- The last request whose Cookie header was found in that memory, and its entry. One more field
    -- would make the table of each request grow.
    local last_request, last_known

    --- Open the session of a request, check it if it is due, and remember the header.
    -- @return the claims; true if the request was answered; nil if it has no valid session
    local function open(conf, r, key)
        local session = sessions.read(conf, r)
        if not session or logout.ended(conf, session) then
            return nil
        end
        local verdict = recheck.decide(o.client, conf, r, session)
        if verdict == recheck.REDIRECT then
            return login.recheck(conf, r, session)
        elseif verdict == recheck.REFUSE then
            return nil
        end
        local current, late = session, session.late
        if ngx.now() >= refresh.due(session) then
            current = refresh.renew(conf, r, session)
        end
        if not current or not tokens.offer(conf, current) then
            return nil
        elseif current.late ~= late then
            return claims_of(conf, current) -- each such request gets the new cookie
        end
        local header, claims = tostring(r.sent_cookies), claims_of(conf, current)
        local now = ngx.now()
        local seconds = min(REMEMBER_SECONDS, session.began + conf.lifetime - now,
            refresh.due(session) > now and refresh.due(session) - now or DUE_SECONDS)
        admitted:set(key, r.stamp, {
            header = header, rest = cookies.without_sessions(header), claims = claims,
            scope = conf.scope, host = r.get("host"), scheme = r:scheme(),
            recheck_due = recheck.is_due(session),
        }, max(0, seconds), 2 * #header)
        return claims
    end

    --- Does a remembered session admit this request? It must have been opened for the same login,
    -- host and scheme, and a page load must not skip its recheck.
    local function is_for(known, conf, r)
        return known.scope == conf.scope and known.host == r.get("host")
            and known.scheme == r:scheme()
            and not (known.recheck_due and recheck.is_page_load(r))
    end

    local function identify(conf, r)
        if r == last_request and is_for(last_known, conf, r) then
            return last_known.claims
        end
        local header = r.sent_cookies
        local key = header and memory_key(conf, header)
        if not key then
            return nil
        end
        local known = admitted:get(key, r.stamp)
        if known and header == known.header and is_for(known, conf, r) then
            return known.claims
        end
        return open(conf, r, key)
    end

    --- Move the session cookies from the request to r.sent_cookies. A header that this worker has
    -- admitted before need not be parsed again.
    local function withhold_sessions(conf, r)
        local header = credentials.cookie_header(r.find_header)
        local key = header and memory_key(conf, header)
        local known = key and admitted:get(key, r.stamp)
        if known and header == known.header then
            ngx.req.set_header("Cookie", known.rest)
            r.sent_cookies = header
            last_request = r
            last_known = known
        elseif header then
            -- A request that was routed again has brought its sessions along.
            r.sent_cookies = credentials.remove_sessions(r.find_header) or r.sent_cookies
        end
    end

    local function build(conf, route, entry)
        prepare(pdk, conf, entry)
        tokens.declare(conf, route)
        route.withhold_sessions = function(r) withhold_sessions(conf, r) end -- for route/entry.lua
    end

    local function sign_in(conf, r)
        return page.is_navigation(r) and login.begin(conf, r)
    end

    --- Answer a request for one of the paths.
    -- @tparam table all the logins of each route of the host
    local function serve(all, r)
        local confs, known = {}, {}
        for _, conf in ipairs(all) do
            confs[#confs + 1], known[conf.scope] = not known[conf.scope] and conf or nil, true
        end
        if r.explaining then
            r:note(("the gateway answers this path for the login of policy %s; register %s%s as a "
                .. "redirect URI at its provider"):format(confs[1].policy, page.origin(r) or "",
                page.CALLBACK))
            return r:answer(r.path == page.CALLBACK and 400 or 200, "unauthenticated")
        elseif r.path == page.CALLBACK then
            return login.finish(confs, r)
        end
        return logout.answer(confs, r)
    end

    return {
        remembers = true,
        build = build, early = is_early, identify = identify, sign_in = sign_in, refuse = refuse,
        serve = serve, forbidden = forbidden, explain = explain,
    }
end

return _M

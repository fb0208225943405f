--- The authorization code flow (OpenID Connect Core, section 3.1) with PKCE (RFC 7636). No proxy
-- remembers an attempt: it is sealed into the parameter state, and a small cookie of its own ties
-- it to the browser. So any edge host can finish it, and tabs do not disturb each other.
--
-- A recheck (recheck.lua) is the same flow with prompt=none, for a user who already has a session.
local base64url = require "headgate.filter.authenticate.base64url"
local claims = require "headgate.pdk.claims"
local clients = require "headgate.filter.authenticate.oidc.client"
local cookies = require "headgate.filter.authenticate.oidc.cookies"
local crypto = require "headgate.pdk.crypto"
local page = require "headgate.filter.authenticate.oidc.page"
local rate = require "headgate.pdk.rate"
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"
local unmapped = require("headgate.pdk.text").unmapped

local _M = {}

local ATTEMPT_SECONDS = 900
-- The target travels in the URLs of the provider, which limits their length.
local MAX_TARGET = 1800
local RETRY_AFTER = 10
-- A recheck that the provider could not answer is repeated after this time.
local POSTPONE_SECONDS = 60
-- Each warning about the provider's setup is logged at most this often for a policy.
local WARN_SECONDS = 3600
-- With these error codes, the provider reports its own outage (RFC 6749 section 4.1.2.1).
local OUTAGE_CODES = { server_error = true, temporarily_unavailable = true }
local FAILED = "Login failed"
-- No limit of a route covers the callback. So an address may bring one bad code a second.
local BAD_CODES = rate.bucket(1, 1, 30)

-- What the operator can do about an error code of the provider.
local REGISTER = "register {client} at the provider as a web application with the authorization "
    .. "code flow and the redirect URI {callback}"
local ADVICE = {
    access_denied = "the user has declined, or is not assigned to {client} at the provider",
    invalid_client = "clientID and clientSecret in the Secret must be those of a client at the "
        .. "provider",
    invalid_scope = "allow {client} the scopes \"{scopes}\" at the provider, or write others into "
        .. "the field scopes",
    invalid_grant = "try again; if it keeps failing, " .. REGISTER,
}

local function cookie_of(attempt)
    return { name = "headgate-login-" .. attempt.id, path = page.CALLBACK }
end

--- The path and query to return to. They follow the origin of the request, so no other host can be
-- meant.
local function target_of(r)
    local target = (r.get("request_uri") or ""):gsub("[^!-~]", function(c)
        return ("%%%02X"):format(c:byte())
    end)
    if #target > MAX_TARGET then
        target = target:match("^[^?]*")
    end
    return #target <= MAX_TARGET and target:sub(1, 1) == "/" and target or "/"
end

--- The provider's own words are only logged: whoever writes the URL of a callback can choose them.
local function remark(description)
    if type(description) ~= "string" then
        return ""
    end
    return ' (the provider says "' .. description:sub(1, 300):gsub('[^ !#-~]', "?") .. '")'
end

--- The scopes that an attempt requests.
local function scopes_of(conf, provider, attempt)
    -- The daemon of release 0.3 pushes no scopes unless the policy lists them.
    local scopes = attempt.fallback and (conf.fallbackScopes or {})[attempt.fallback] or conf.scopes
        or "openid email profile" .. (provider.offline and " offline_access" or "")
    if attempt.recheck then -- offline access may need consent, which prompt=none forbids
        return ((scopes .. " "):gsub(" offline_access ", " "):sub(1, -2))
    end
    return scopes
end

--- @treturn number|nil the entry of conf.fallbackScopes to try after a callback, if the provider
--   has refused the scopes. Cognito puts invalid_scope into the description.
local function next_fallback(conf, attempt, args)
    local refused = args.error == "invalid_scope" or args.error_description == "invalid_scope"
    local index = (attempt.fallback or 0) + 1
    return refused and conf.fallbackScopes and conf.fallbackScopes[index] and index or nil
end

--- Give the browser a changed session.
-- @treturn boolean false if the session has become too large for its cookie
local function update_cookie(conf, r, session)
    local value = sessions.seal(conf, r, session)
    if value then
        sessions.send(conf, r, session, value)
    end
    return value ~= nil
end

--- @tparam table o client: see client.lua; providers: see provider.lua; now; count_login;
--   count_missing_refresh_token; dict: shared; logout: see logout.lua
-- @treturn table begin(conf, r), recheck(conf, r, session) and finish(confs, r), which answer
function _M.new(o)
    local client = o.client
    local self = {}

    --- Send the browser to the provider.
    -- @tparam table plan target; for a recheck, session; fallback, an index of conf.fallbackScopes
    local function authorize(conf, r, plan)
        local origin = page.origin(r)
        if not origin then
            return r:answer(400, "bad-request")
        end
        local provider = client.reach(conf, r)
        if not provider then
            return r:answer(503, "auth-unavailable", RETRY_AFTER)
        end
        local attempt = {
            id = cookies.next_attempt_id(o.dict, r),
            browser = seal.random(16), nonce = seal.random(16),
            verifier = seal.random(32), ends = ngx.time() + ATTEMPT_SECONDS, target = plan.target,
            recheck = plan.session and plan.session.id, fallback = plan.fallback,
        }
        local prompt, login_hint, parameters = nil, nil, conf.parameters
        if plan.session then
            prompt = "none"
            login_hint = conf.loginHint and claims.text(plan.session.claims[conf.loginHint])
            parameters = conf.recheckParameters
        end
        cookies.set(cookie_of(attempt), r, attempt.browser, ATTEMPT_SECONDS)
        return page.redirect(r, clients.url(provider.authorizationURL, {
            { "response_type", "code" }, { "client_id", conf.clientID },
            { "redirect_uri", origin .. page.CALLBACK },
            { "scope", scopes_of(conf, provider, attempt) },
            { "state", seal.close(conf.secret, sessions.bound(conf, r, "state"), attempt) },
            { "nonce", attempt.nonce }, { "code_challenge_method", "S256" },
            { "code_challenge", base64url.encode(crypto.digest("sha256", attempt.verifier)) },
            { "prompt", prompt }, { "login_hint", login_hint },
        }, parameters))
    end

    --- Begin a login that returns to the URL of the request.
    function self.begin(conf, r)
        return authorize(conf, r, { target = target_of(r) })
    end

    --- Ask the provider, without showing a page, whether the user of a session is still signed in.
    function self.recheck(conf, r, session)
        if not session.asked then
            session.asked = ngx.time()
            update_cookie(conf, r, session)
        end
        return authorize(conf, r, { target = target_of(r), session = session })
    end

    --- Show and log why a login has failed. It never redirects, which could go on for ever.
    local function fail(conf, r, attempt, failure)
        local why, origin = failure.why, page.origin(r)
        if failure.code then
            why = why .. "; " .. (ADVICE[failure.code] or REGISTER):gsub("{(%l+)}", {
                client = "the client " .. conf.clientID, callback = origin .. page.CALLBACK,
                scopes = scopes_of(conf, o.providers.get(conf.provider, r) or {}, attempt),
            })
        end
        o.count_login(conf, "failed")
        ngx.log(failure.status and ngx.INFO or ngx.ERR, "policy ", conf.policy,
            ": a login has failed: ", why, remark(failure.description))
        return page.show(r, failure.status or failure.passing and 503 or 502, FAILED,
            why:gsub("^%l", string.upper) .. ".", { "Try again", origin .. attempt.target })
    end

    --- @return the answer of the token endpoint; or nil and a failure
    local function redeem(conf, provider, r, attempt, args)
        if not (provider and provider.token) then
            return nil, { why = "the endpoints of the provider are not known yet", passing = true }
        elseif args.iss and args.iss ~= provider.issuer then -- RFC 9207
            return nil, { why = "the answer comes from another provider", status = 400 }
        elseif type(args.code) ~= "string" then
            local code = clients.code(args.error)
            return nil, {
                why = "the provider answers " .. code, code = code,
                description = args.error_description,
                status = code == "access_denied" and 403 or nil, passing = OUTAGE_CODES[code],
            }
        end
        local address = "oidc " .. conf.policy .. " " .. conf.id
            .. unmapped(r.get("binary_remote_addr")):sub(1, 8)
        if not rate.take(conf.failures, address, BAD_CODES, o.now()) then
            return nil, { why = "too many logins from this address have failed", status = 429 }
        end
        rate.give_back(conf.failures, address, BAD_CODES)
        local tokens, failure = client.redeem(conf, provider, r, {
            { "grant_type", "authorization_code" }, { "code", args.code },
            { "redirect_uri", page.origin(r) .. page.CALLBACK },
            { "code_verifier", attempt.verifier },
        })
        if failure then
            rate.take(conf.failures, address, BAD_CODES, o.now())
        end
        return tokens, failure
    end

    --- Log a hint for the operator, unless it was logged recently.
    local function warn(conf, topic, ...)
        if o.dict:add("oidc warned " .. topic .. " " .. conf.id, true, WARN_SECONDS) then
            ngx.log(ngx.WARN, "policy ", conf.policy, ": ", ...)
        end
    end

    --- Report what a login has revealed about the provider's setup.
    local function review(conf, r, session)
        if conf.expectsRefresh and not session.token then
            warn(conf, "refresh", "the provider has issued no refresh token, so the session is ",
                "checked only at page loads; allow refresh tokens for the client, or set ",
                "recheckDeadline (see provider: ", conf.providerName,
                " in docs/reference/login-providers.md)")
        end
        if claims.verified(session.claims) == false and not conf.trustEmail
            and sessions.named(conf, r).email then
            warn(conf, "email", "the provider says that a user's email address is not verified, ",
                "so it matches no rule and is not forwarded; verify the address at the provider, ",
                "or set trustEmail if users cannot choose their own address")
        end
    end

    local function count_success(conf, session)
        o.count_login(conf, "succeeded")
        if conf.expectsRefresh and not session.token then
            o.count_missing_refresh_token(conf)
        end
    end

    --- Answer the callback of a recheck that has not confirmed the user. During an outage the
    -- session goes on. Otherwise it ends, and the provider may show its login page.
    -- @tparam table|nil session nil if it has ended in the meantime
    local function recheck_failed(conf, r, attempt, session, failure)
        ngx.log(failure.passing and ngx.WARN or ngx.INFO, "policy ", conf.policy,
            ": a session is not confirmed: ", failure.why, remark(failure.description))
        if session and failure.passing then
            session.asked = nil
            if update_cookie(conf, r, client.schedule(session, POSTPONE_SECONDS)) then
                return page.redirect(r, page.origin(r) .. attempt.target)
            end
        elseif session then
            o.logout.end_session(conf, r, session)
        end
        return authorize(conf, r, { target = attempt.target })
    end

    --- @treturn table|nil the session that an attempt rechecks, unless it has ended
    local function rechecked_session(conf, r, attempt)
        local session = attempt.recheck and sessions.read(conf, r)
        if session and session.id == attempt.recheck and not o.logout.ended(conf, session) then
            return session
        end
        return nil
    end

    local function complete(conf, r, attempt, args)
        local rechecked = rechecked_session(conf, r, attempt)
        local fallback = next_fallback(conf, attempt, args)
        if fallback then
            return authorize(conf, r,
                { target = attempt.target, session = rechecked, fallback = fallback })
        end
        local provider = o.providers.get(conf.provider, r)
        local tokens, failure = redeem(conf, provider, r, attempt, args)
        local session
        if tokens then
            local before = rechecked or { id = seal.random(12), began = ngx.time() }
            session, failure = client.session(conf, provider, r, tokens,
                setmetatable({ nonce = attempt.nonce }, { __index = before }))
        end
        if not session and attempt.recheck then
            return recheck_failed(conf, r, attempt, rechecked, failure)
        elseif not session then
            return fail(conf, r, attempt, failure)
        end
        review(conf, r, session)
        local value, length = sessions.seal_new(conf, r, session)
        if not value then
            return fail(conf, r, attempt, { why = ("the session takes %d bytes, and the limit is "
                .. "%d; forward fewer claims or tokens, have the provider send fewer groups, or "
                .. "raise http.largeHeaderBufferSize"):format(length, conf.capacity) })
        end
        if not rechecked then
            count_success(conf, session)
        end
        sessions.send(conf, r, session, value)
        if provider.endSessionURL and not conf.logout then
            sessions.send_hint(conf, r, session, value, tokens.id_token)
        end
        return page.redirect(r, page.origin(r) .. attempt.target)
    end

    --- Answer the callback of an attempt, if it comes from the browser that began it.
    local function resume(conf, r, attempt, args)
        local cookie, same = cookie_of(attempt), false
        for _, value in ipairs(cookies.sent(cookie, r)) do
            same = same or crypto.equal(value, attempt.browser)
        end
        if same and ngx.time() < attempt.ends then
            cookies.set(cookie, r, "", 0)
            return complete(conf, r, attempt, args)
        elseif sessions.read(conf, r) then -- the Back button, or a tab that was left open
            return page.redirect(r, page.origin(r) .. attempt.target)
        end
        return fail(conf, r, attempt, {
            why = "the login took too long or began in another browser, or cookies are blocked",
            status = 400,
        })
    end

    --- Answer the callback.
    -- @tparam table confs the logins of the host
    function self.finish(confs, r)
        local args = ngx.req.get_uri_args()
        if type(args.state) == "string" and page.origin(r) then
            for _, conf in ipairs(confs) do
                local attempt = seal.open(conf.secret, sessions.bound(conf, r, "state"), args.state)
                if attempt then
                    return resume(conf, r, attempt, args)
                end
            end
        end
        return page.show(r, 400, FAILED, "This login was not begun at this address, or its "
            .. "settings have changed since. Open the page that you wanted again.")
    end

    return self
end

return _M

--- Logs a user in with the authorization code flow (OpenID Connect Core, section 3.1) and PKCE (RFC 7636).
--
-- The proxy stores nothing about a login attempt. The attempt travels encrypted in the `state` parameter, and a small cookie for each
-- attempt ties it to the browser. So any gateway host can finish a login, and browser tabs do not interfere with each other.
--
-- A session that has no refresh token cannot be confirmed in the background. So from time to time, `recheck` sends the browser through the
-- same flow again with prompt=none, which asks the provider whether the user is still signed in, without showing a page.
local base64url = require "headgate.filter.authenticate.base64url"
local claim_util = require "headgate.pdk.claims"
local cookies = require "headgate.filter.authenticate.oidc.cookies"
local crypto = require "headgate.pdk.crypto"
local oauth_util = require "headgate.filter.authenticate.oidc.client"
local page = require "headgate.filter.authenticate.oidc.page"
local rate = require "headgate.pdk.rate"
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"
local unmap_ipv4 = require("headgate.pdk.text").unmapped

local _M = {}

-- The time that a user has to sign in at the provider.
local ATTEMPT_SECONDS = 900
-- The longest path to return to after the login. It is sent inside `state`, and providers limit the length of their URLs.
local MAX_TARGET_BYTES = 1800
local RETRY_AFTER_SECONDS = 10
-- If the provider is unavailable during a recheck, the recheck is repeated after this time.
local POSTPONE_SECONDS = 60
-- Each warning about the provider's setup is logged at most this often for a policy.
local WARN_SECONDS = 3600
-- With these error codes, the provider reports its own outage (RFC 6749 section 4.1.2.1).
local OUTAGE_CODES = { server_error = true, temporarily_unavailable = true }
local FAILURE_TITLE = "Login failed"
-- The rate limits of routes do not apply to the callback. So each client IP may send only one invalid authorization code per second,
-- with a burst of 30.
local BAD_CODE_LIMIT = rate.bucket(1, 1, 30) -- requests, seconds, burst

local DEFAULT_ADVICE = "register {client} at the provider as a web application with the authorization "
    .. "code flow and the redirect URI {callback}"
local ADVICE = {
    access_denied = "the user has declined, or is not assigned to {client} at the provider",
    invalid_client = "clientID and clientSecret in the Secret must be those of a client at the "
        .. "provider",
    invalid_scope = "allow {client} the scopes \"{scopes}\" at the provider, or write others into "
        .. "the field scopes",
    invalid_grant = "try again; if it keeps failing, " .. DEFAULT_ADVICE,
}

local function attempt_cookie(attempt)
    return { name = "headgate-login-" .. attempt.id, path = page.CALLBACK }
end

--- Return the path and query to go back to after the login. They are appended to the request's own origin, so they cannot redirect to
-- another host.
local function return_target(r)
    local target = (r.get("request_uri") or ""):gsub("[^!-~]", function(c)
        return ("%%%02X"):format(c:byte())
    end)
    if #target > MAX_TARGET_BYTES then
        target = target:match("^[^?]*")
    end
    if #target > MAX_TARGET_BYTES or target:sub(1, 1) ~= "/" then
        return "/"
    end
    return target
end

--- The provider's error description is never shown to the user, because anybody can put any text into a callback URL.
local function quote_for_log(description)
    if type(description) ~= "string" then
        return ""
    end
    local sanitized = description:sub(1, 300):gsub('[^ !#-~]', "?")
    return ' (the provider says "' .. sanitized .. '")'
end

local function scopes_of(conf, provider, attempt)
    local scopes = conf.scopes
    if attempt.fallback and conf.fallbackScopes then
        scopes = conf.fallbackScopes[attempt.fallback] or scopes
    end
    -- In a state that release 0.3 has stored, conf.scopes is missing unless the policy lists them.
    if not scopes then
        scopes = "openid email profile"
        if provider.offline then -- the provider supports this scope, which asks for a refresh token
            scopes = scopes .. " offline_access"
        end
    end
    if attempt.recheck then
        -- Remove offline_access, because it may need consent, which prompt=none forbids.
        local remaining = {}
        for scope in scopes:gmatch("%S+") do
            if scope ~= "offline_access" then
                remaining[#remaining + 1] = scope
            end
        end
        return table.concat(remaining, " ")
    end
    return scopes
end

local function next_fallback_index(conf, attempt, args)
    -- Amazon Cognito puts the error code into the description.
    local refused = args.error == "invalid_scope" or args.error_description == "invalid_scope"
    local index = (attempt.fallback or 0) + 1
    if refused and conf.fallbackScopes and conf.fallbackScopes[index] then
        return index
    end
    return nil
end

local function update_cookie(conf, r, session)
    local value = sessions.seal(conf, r, session)
    if value then
        sessions.send(conf, r, session, value)
    end
    return value ~= nil
end

function _M.new(deps)
    local oauth_client = deps.client
    local self = {}

    local function redirect_to_provider(conf, r, options)
        local origin = page.origin(r)
        if not origin then
            return r:answer(400, "bad-request")
        end
        local provider = oauth_client.reachable_provider(conf, r)
        if not provider then
            return r:answer(503, "auth-unavailable", RETRY_AFTER_SECONDS)
        end
        local attempt = {
            id = cookies.next_attempt_id(deps.dict, r),
            browser = seal.random(16), -- the value of the attempt's cookie
            nonce = seal.random(16), -- must come back in the ID token
            verifier = seal.random(32), -- the PKCE secret
            ends = ngx.time() + ATTEMPT_SECONDS,
            target = options.target,
            recheck = options.session and options.session.id,
            fallback = options.fallback,
        }
        local extra_query = conf.parameters -- more parameters for the provider, already URL-encoded
        local prompt, login_hint
        -- A recheck must not show a page to the user, and has its own extra parameters.
        if options.session then
            prompt = "none"
            -- conf.loginHint names the claim that identifies the user's account.
            login_hint = conf.loginHint and claim_util.text(options.session.claims[conf.loginHint])
            extra_query = conf.recheckParameters
        end
        cookies.set(attempt_cookie(attempt), r, attempt.browser, ATTEMPT_SECONDS)
        return page.redirect(r, oauth_util.url(provider.authorizationURL, {
            { "response_type", "code" },
            { "client_id", conf.clientID },
            { "redirect_uri", origin .. page.CALLBACK },
            { "scope", scopes_of(conf, provider, attempt) },
            { "state", seal.encrypt(conf.secret, sessions.associated_data(conf, r, "state"), attempt) },
            { "nonce", attempt.nonce },
            { "code_challenge_method", "S256" },
            { "code_challenge", base64url.encode(crypto.digest("sha256", attempt.verifier)) },
            { "prompt", prompt },
            { "login_hint", login_hint },
        }, extra_query))
    end

    function self.begin(conf, r)
        return redirect_to_provider(conf, r, { target = return_target(r) })
    end

    function self.recheck(conf, r, session)
        -- Some providers never redirect a deleted user back to the callback, so a recheck may never finish. To notice that, session.asked
        -- records when the first unfinished recheck began. recheck.lua refuses the session if that was too long ago.
        if not session.asked then
            session.asked = ngx.time()
            update_cookie(conf, r, session)
        end
        return redirect_to_provider(conf, r, { target = return_target(r), session = session })
    end

    --- This never redirects, to avoid a redirect loop.
    -- @tparam table failure
    --   why: the message; all other fields are optional
    --   temporary: true if the provider has an outage
    --   status: the HTTP status to respond with, if the browser or the user has caused the failure
    --   code, description: the provider's OAuth error
    local function show_failure(conf, r, attempt, failure)
        local why, origin = failure.why, page.origin(r)
        if failure.code then
            local advice_template = ADVICE[failure.code] or DEFAULT_ADVICE
            local advice = advice_template:gsub("{(%l+)}", {
                client = "the client " .. conf.clientID, callback = origin .. page.CALLBACK,
                scopes = scopes_of(conf, deps.providers.get(conf.provider, r) or {}, attempt),
            })
            why = why .. "; " .. advice
        end
        deps.count_login(conf, "failed")
        local is_caused_by_user = failure.status ~= nil
        local log_level = is_caused_by_user and ngx.INFO or ngx.ERR
        ngx.log(log_level, "policy ", conf.policy, ": a login has failed: ", why, quote_for_log(failure.description))
        local default_status = failure.temporary and 503 or 502
        local sentence = why:gsub("^%l", string.upper) .. "."
        local link = { "Try again", origin .. attempt.target }
        return page.show(r, failure.status or default_status, FAILURE_TITLE, sentence, link)
    end

    local function exchange_code(conf, provider, r, attempt, args)
        local token_endpoint = provider and provider.token
        if not token_endpoint then
            return nil, { why = "the endpoints of the provider are not known yet", temporary = true }
        elseif args.iss and args.iss ~= provider.issuer then -- RFC 9207
            return nil, { why = "the answer comes from another provider", status = 400 }
        elseif type(args.code) ~= "string" then
            local error_code = oauth_util.sanitize_error_code(args.error)
            return nil, {
                why = "the provider answers " .. error_code,
                code = error_code,
                description = args.error_description,
                status = error_code == "access_denied" and 403 or nil,
                temporary = OUTAGE_CODES[error_code],
            }
        end
        -- Use only the first 8 bytes of the address, because an IPv6 client controls a whole /64.
        local client_ip_prefix = unmap_ipv4(r.get("binary_remote_addr")):sub(1, 8)
        local rate_key = "oidc " .. conf.policy .. " " .. conf.id .. client_ip_prefix
        -- A client that is over the limit must not reach the provider. To find out, take one request from its allowance, and give it back
        -- at once, because only failed exchanges count. conf.failures is the shared store with the counts.
        if not rate.take(conf.failures, rate_key, BAD_CODE_LIMIT, deps.now()) then
            return nil, { why = "too many logins from this address have failed", status = 429 }
        end
        rate.give_back(conf.failures, rate_key, BAD_CODE_LIMIT)
        local tokens, failure = oauth_client.redeem(conf, provider, r, {
            { "grant_type", "authorization_code" }, { "code", args.code },
            { "redirect_uri", page.origin(r) .. page.CALLBACK },
            { "code_verifier", attempt.verifier },
        })
        if failure then
            rate.take(conf.failures, rate_key, BAD_CODE_LIMIT, deps.now())
        end
        return tokens, failure
    end

    local function warn(conf, topic, ...)
        if deps.dict:add("oidc warned " .. topic .. " " .. conf.id, true, WARN_SECONDS) then
            ngx.log(ngx.WARN, "policy ", conf.policy, ": ", ...)
        end
    end

    local function warn_about_setup(conf, r, session)
        if conf.expectsRefresh and not session.token then
            warn(conf, "refresh", "the provider has issued no refresh token, so the session is ",
                "checked only at page loads; allow refresh tokens for the client, or set ",
                "recheckDeadline (see provider: ", conf.providerName,
                " in docs/reference/login-providers.md)")
        end
        -- Warn about an unverified email address only if some policy of the host uses the email claim. verified() returns
        -- false only if the provider has explicitly marked the address as unverified.
        local is_email_distrusted = claim_util.verified(session.claims) == false and not conf.trustEmail
        if is_email_distrusted and sessions.used_claims(conf, r).email then
            warn(conf, "email", "the provider says that a user's email address is not verified, ",
                "so it matches no rule and is not forwarded; verify the address at the provider, ",
                "or set trustEmail if users cannot choose their own address")
        end
    end

    local function count_success(conf, session)
        deps.count_login(conf, "succeeded")
        if conf.expectsRefresh and not session.token then
            deps.count_missing_refresh_token(conf)
        end
    end

    local function handle_failed_recheck(conf, r, attempt, session, failure)
        ngx.log(failure.temporary and ngx.WARN or ngx.INFO, "policy ", conf.policy,
            ": a session is not confirmed: ", failure.why, quote_for_log(failure.description))
        if session and failure.temporary then
            session.asked = nil
            oauth_client.schedule(session, POSTPONE_SECONDS)
            local cookie_updated = update_cookie(conf, r, session)
            if cookie_updated then
                return page.redirect(r, page.origin(r) .. attempt.target)
            end
        elseif session then
            deps.logout.end_session(conf, r, session)
        end
        return redirect_to_provider(conf, r, { target = attempt.target })
    end

    local function rechecked_session(conf, r, attempt)
        local session_id = attempt.recheck
        local session = session_id and sessions.read(conf, r)
        if session and session.id == session_id and not deps.logout.is_logged_out(conf, session) then
            return session
        end
        return nil
    end

    local function complete_attempt(conf, r, attempt, args)
        local old_session = rechecked_session(conf, r, attempt)
        local fallback = next_fallback_index(conf, attempt, args)
        if fallback then
            return redirect_to_provider(conf, r,
                { target = attempt.target, session = old_session, fallback = fallback })
        end
        local provider = deps.providers.get(conf.provider, r)
        local tokens, failure = exchange_code(conf, provider, r, attempt, args)
        local session
        if tokens then
            local base_session = old_session or { id = seal.random(12), began = ngx.time() }
            -- The metatable adds the nonce without changing base_session.
            local base_with_nonce = setmetatable({ nonce = attempt.nonce }, { __index = base_session })
            session, failure = oauth_client.build_session(conf, provider, r, tokens, base_with_nonce)
        end
        if not session and attempt.recheck then
            return handle_failed_recheck(conf, r, attempt, old_session, failure)
        elseif not session then
            return show_failure(conf, r, attempt, failure)
        end
        warn_about_setup(conf, r, session)
        local cookie_value, length = sessions.seal_new(conf, r, session)
        if not cookie_value then
            return show_failure(conf, r, attempt, { why = ("the session takes %d bytes, and the limit is "
                .. "%d; forward fewer claims or tokens, have the provider send fewer groups, or "
                .. "raise http.largeHeaderBufferSize"):format(length, conf.max_cookie_bytes) })
        end
        if not old_session then
            count_success(conf, session)
        end
        sessions.send(conf, r, session, cookie_value)
        -- A standard OIDC logout needs the ID token as id_token_hint, so store it in a cookie.
        local custom_logout = conf.logout -- set for providers with a non-standard logout
        if provider.endSessionURL and not custom_logout then
            sessions.send_id_token(conf, r, session, cookie_value, tokens.id_token)
        end
        return page.redirect(r, page.origin(r) .. attempt.target)
    end

    local function handle_callback(conf, r, attempt, args)
        local cookie = attempt_cookie(attempt)
        local same_browser = false
        for _, value in ipairs(cookies.read(cookie, r)) do
            same_browser = same_browser or crypto.equal(value, attempt.browser)
        end
        if same_browser and ngx.time() < attempt.ends then
            cookies.set(cookie, r, "", 0)
            return complete_attempt(conf, r, attempt, args)
        end
        -- The attempt is not valid, but the user may be logged in anyway, for example after pressing the Back button.
        if sessions.read(conf, r) then
            return page.redirect(r, page.origin(r) .. attempt.target)
        end
        return show_failure(conf, r, attempt, {
            why = "the login took too long or began in another browser, or cookies are blocked",
            status = 400,
        })
    end

    --- Several policies may use OIDC on one hostname, and they share the callback path. To find the policy that has begun the attempt, try
    -- to decrypt `state` with the key of each.
    function self.finish(confs, r)
        local args = ngx.req.get_uri_args()
        if type(args.state) == "string" and page.origin(r) then
            for _, conf in ipairs(confs) do
                local attempt = seal.decrypt(conf.secret, sessions.associated_data(conf, r, "state"), args.state)
                if attempt then
                    return handle_callback(conf, r, attempt, args)
                end
            end
        end
        return page.show(r, 400, FAILURE_TITLE, "This login was not begun at this address, or its "
            .. "settings have changed since. Open the page that you wanted again.")
    end

    return self
end

return _M

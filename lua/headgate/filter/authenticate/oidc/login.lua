--- Logs a user in with the authorization code flow (OpenID Connect Core, section 3.1) and PKCE (RFC 7636).
--
-- For example, a browser without a session requests /cart:
--   1. `begin` creates a login attempt, and redirects the browser to the identity provider.
--   2. The user signs in, and the provider redirects the browser to /.headgate/callback (page.CALLBACK) with an authorization code.
--   3. `finish` exchanges the code for tokens, sets the session cookie, and redirects the browser to /cart.
--
-- The proxy stores nothing about an attempt. The attempt travels encrypted in the `state` parameter, and a small cookie for each
-- attempt ties it to the browser. So any gateway host can finish a login, and browser tabs do not interfere with each other.
--
-- A session that has no refresh token cannot be confirmed in the background. So from time to time, `recheck` sends the browser through the
-- same flow again with prompt=none, which asks the provider whether the user is still signed in, without showing a page.
--
-- In all functions, `conf` is a policy's OIDC configuration, and `r` is the request.
local base64url = require "headgate.filter.authenticate.base64url"
local claim_util = require "headgate.pdk.claims"
local cookies = require "headgate.filter.authenticate.oidc.cookies"
local crypto = require "headgate.pdk.crypto"
local oauth_util = require "headgate.filter.authenticate.oidc.client"
local page = require "headgate.filter.authenticate.oidc.page"
local rate = require "headgate.pdk.rate"
local seal = require "headgate.filter.authenticate.oidc.seal" -- encryption and random values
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

-- Advice for the operator, by the provider's error code. DEFAULT_ADVICE is for all other codes.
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
    -- Percent-encode every byte that is not visible ASCII.
    local target = (r.get("request_uri") or ""):gsub("[^!-~]", function(c)
        return ("%%%02X"):format(c:byte())
    end)
    -- If the target is too long, drop its query. If it is still too long, return to "/".
    if #target > MAX_TARGET_BYTES then
        target = target:match("^[^?]*")
    end
    if #target > MAX_TARGET_BYTES or target:sub(1, 1) ~= "/" then
        return "/"
    end
    return target
end

--- Sanitize the provider's error description for the log. It is never shown to the user, because anybody can put any text into a
-- callback URL.
local function quote_for_log(description)
    if type(description) ~= "string" then
        return ""
    end
    -- Replace double quotes, and every byte that is not printable ASCII.
    local sanitized = description:sub(1, 300):gsub('[^ !#-~]', "?")
    return ' (the provider says "' .. sanitized .. '")'
end

--- Return the scopes that an attempt requests, separated by spaces. The first attempt requests conf.scopes. If the provider rejects them,
-- further attempts try the entries of conf.fallbackScopes in turn, and attempt.fallback is the index of the current entry.
local function scopes_of(conf, provider, attempt)
    local scopes = conf.scopes
    if attempt.fallback and conf.fallbackScopes then
        scopes = conf.fallbackScopes[attempt.fallback] or scopes
    end
    -- conf.scopes can be missing: during an upgrade, a daemon of release 0.3 pushes scopes only if the policy lists them.
    if not scopes then
        scopes = "openid email profile"
        if provider.offline then -- the provider supports this scope, which asks for a refresh token
            scopes = scopes .. " offline_access"
        end
    end
    if attempt.recheck then -- holds the ID of the session that is being rechecked, and is nil for a new login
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

--- If the provider has rejected the scopes of an attempt, return the index of the next entry of conf.fallbackScopes. Return nil if the
-- provider has not rejected them, or if no entry is left. `args` are the query arguments of the callback.
local function next_fallback_index(conf, attempt, args)
    -- Amazon Cognito puts the error code into the description.
    local refused = args.error == "invalid_scope" or args.error_description == "invalid_scope"
    local index = (attempt.fallback or 0) + 1
    if refused and conf.fallbackScopes and conf.fallbackScopes[index] then
        return index
    end
    return nil
end

--- Encrypt a changed session, and send it to the browser as the new session cookie.
-- @treturn boolean false if the session has become too large for its cookie
local function update_cookie(conf, r, session)
    local value = sessions.seal(conf, r, session)
    if value then
        sessions.send(conf, r, session, value)
    end
    return value ~= nil
end

--- @tparam table deps
--   client: the OAuth client, which sends the requests to the provider (client.lua)
--   providers: looks up identity providers (provider.lua)
--   logout: ends sessions (logout.lua)
--   dict: a dict that all workers share
--   now(): returns monotonic seconds
--   count_login(conf, result): increments the login metric
--   count_missing_refresh_token(conf): counts a login that got no refresh token
-- @treturn table the functions begin, recheck and finish, each of which sends a response
function _M.new(deps)
    local oauth_client = deps.client
    local self = {}

    --- Start an attempt, and redirect the browser to the provider.
    -- @tparam table options
    --   target: the path to return to
    --   session: the session to recheck, or nil for a new login
    --   fallback: an index into conf.fallbackScopes, or nil for the normal scopes
    local function redirect_to_provider(conf, r, options)
        local origin = page.origin(r)
        if not origin then
            return r:answer(400, "bad-request")
        end
        local provider = oauth_client.reachable_provider(conf, r) -- nil if the provider is down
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
            recheck = options.session and options.session.id, -- the ID of the session to recheck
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
            -- Encrypt the attempt. The second argument binds it to this policy and host.
            { "state", seal.encrypt(conf.secret, sessions.associated_data(conf, r, "state"), attempt) },
            { "nonce", attempt.nonce },
            { "code_challenge_method", "S256" },
            { "code_challenge", base64url.encode(crypto.digest("sha256", attempt.verifier)) },
            { "prompt", prompt },
            { "login_hint", login_hint },
        }, extra_query))
    end

    --- Begin a login that returns to the URL of the request.
    function self.begin(conf, r)
        return redirect_to_provider(conf, r, { target = return_target(r) })
    end

    --- Ask the provider, without showing a page, whether the user of a session is still signed in.
    function self.recheck(conf, r, session)
        -- Some providers never redirect a deleted user back to the callback, so a recheck may never finish. To notice that, session.asked
        -- records when the first unfinished recheck began. recheck.lua refuses the session if that was too long ago.
        if not session.asked then
            session.asked = ngx.time()
            update_cookie(conf, r, session)
        end
        return redirect_to_provider(conf, r, { target = return_target(r), session = session })
    end

    --- Show and log why a login has failed. This never redirects, to avoid a redirect loop.
    -- @tparam table failure
    --   why: the message; all other fields are optional
    --   temporary: true if the provider has an outage
    --   status: the HTTP status to respond with, if the browser or the user has caused the failure
    --   code, description: the provider's OAuth error
    local function show_failure(conf, r, attempt, failure)
        local why, origin = failure.why, page.origin(r)
        if failure.code then
            local advice_template = ADVICE[failure.code] or DEFAULT_ADVICE
            -- Fill in the placeholders {client}, {callback} and {scopes}.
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
        local sentence = why:gsub("^%l", string.upper) .. "." -- capitalizes the first letter
        local link = { "Try again", origin .. attempt.target }
        return page.show(r, failure.status or default_status, FAILURE_TITLE, sentence, link)
    end

    --- Validate the callback's query arguments, and exchange the authorization code for tokens.
    -- @return the response of the token endpoint; or nil and a failure
    local function exchange_code(conf, provider, r, attempt, args)
        local token_endpoint = provider and provider.token
        if not token_endpoint then
            return nil, { why = "the endpoints of the provider are not known yet", temporary = true }
        elseif args.iss and args.iss ~= provider.issuer then -- RFC 9207
            return nil, { why = "the answer comes from another provider", status = 400 }
        elseif type(args.code) ~= "string" then -- the provider has sent an error instead of an authorization code
            local error_code = oauth_util.sanitize_error_code(args.error)
            return nil, {
                why = "the provider answers " .. error_code,
                code = error_code,
                description = args.error_description,
                status = error_code == "access_denied" and 403 or nil,
                temporary = OUTAGE_CODES[error_code],
            }
        end
        -- Limit the failed exchanges per client IP. Use only the first 8 bytes of the address, because an IPv6 client controls a whole /64.
        local client_ip_prefix = unmap_ipv4(r.get("binary_remote_addr")):sub(1, 8)
        local rate_key = "oidc " .. conf.policy .. " " .. conf.id .. client_ip_prefix
        -- A client that is over the limit must not reach the provider. To find out, take one request from its allowance, and give it back
        -- at once, because only failed exchanges count. conf.failures is the shared store with the counts.
        if not rate.take(conf.failures, rate_key, BAD_CODE_LIMIT, deps.now()) then
            return nil, { why = "too many logins from this address have failed", status = 429 }
        end
        rate.give_back(conf.failures, rate_key, BAD_CODE_LIMIT)
        -- Send the code to the provider's token endpoint.
        local tokens, failure = oauth_client.redeem(conf, provider, r, {
            { "grant_type", "authorization_code" }, { "code", args.code },
            { "redirect_uri", page.origin(r) .. page.CALLBACK },
            { "code_verifier", attempt.verifier },
        })
        if failure then -- count the failed exchange
            rate.take(conf.failures, rate_key, BAD_CODE_LIMIT, deps.now())
        end
        return tokens, failure
    end

    --- Log a hint for the operator, unless a hint on the same topic was logged within WARN_SECONDS. dict:add fails if its key exists.
    local function warn(conf, topic, ...)
        if deps.dict:add("oidc warned " .. topic .. " " .. conf.id, true, WARN_SECONDS) then
            ngx.log(ngx.WARN, "policy ", conf.policy, ": ", ...)
        end
    end

    --- Warn the operator about provider settings that this login has shown to be a problem. session.token is the refresh token.
    local function warn_about_setup(conf, r, session)
        if conf.expectsRefresh and not session.token then -- the policy relies on refresh tokens, but got none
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

    --- Handle the callback of a recheck that did not confirm the user. If the provider has an outage, the session continues. Otherwise
    -- the session ends, and a normal login starts. A normal login also starts if the session no longer fits into its cookie.
    -- @tparam table|nil session nil if it has ended in the meantime
    local function handle_failed_recheck(conf, r, attempt, session, failure)
        ngx.log(failure.temporary and ngx.WARN or ngx.INFO, "policy ", conf.policy,
            ": a session is not confirmed: ", failure.why, quote_for_log(failure.description))
        if session and failure.temporary then
            session.asked = nil -- no recheck is in progress any more
            oauth_client.schedule(session, POSTPONE_SECONDS) -- sets the time of the session's next recheck
            local cookie_updated = update_cookie(conf, r, session)
            if cookie_updated then
                return page.redirect(r, page.origin(r) .. attempt.target)
            end
        elseif session then
            deps.logout.end_session(conf, r, session)
        end
        return redirect_to_provider(conf, r, { target = attempt.target })
    end

    --- @treturn table|nil the session that an attempt rechecks, unless it has ended
    local function rechecked_session(conf, r, attempt)
        local session_id = attempt.recheck -- nil for a new login
        local session = session_id and sessions.read(conf, r)
        if session and session.id == session_id and not deps.logout.is_logged_out(conf, session) then
            return session
        end
        return nil
    end

    -- Create the session for a verified callback, and redirect the browser to the page that it first requested.
    local function complete_attempt(conf, r, attempt, args)
        local old_session = rechecked_session(conf, r, attempt)
        -- If the provider has refused the scopes, start again with the next set of scopes.
        local fallback = next_fallback_index(conf, attempt, args)
        if fallback then
            return redirect_to_provider(conf, r,
                { target = attempt.target, session = old_session, fallback = fallback })
        end
        local provider = deps.providers.get(conf.provider, r)
        local tokens, failure = exchange_code(conf, provider, r, attempt, args)
        local session
        if tokens then
            -- A recheck keeps the ID and the start time of its session. A new login gets new ones.
            local base_session = old_session or { id = seal.random(12), began = ngx.time() }
            -- build_session verifies the tokens. It needs the fields of base_session, plus the nonce that the ID token must contain.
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
        -- Encrypt the session for its cookie. This fails if the result is too large.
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

    --- Handle the callback of an attempt, after checking that it comes from the browser that started the attempt.
    local function handle_callback(conf, r, attempt, args)
        local cookie = attempt_cookie(attempt)
        local same_browser = false
        for _, value in ipairs(cookies.read(cookie, r)) do
            same_browser = same_browser or crypto.equal(value, attempt.browser)
        end
        if same_browser and ngx.time() < attempt.ends then
            cookies.set(cookie, r, "", 0) -- delete the attempt's cookie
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

    --- Handle a request for the callback path. Several policies may use OIDC on one hostname, and they share that path. To find the policy
    -- that has begun the attempt, try to decrypt `state` with the key of each.
    -- @tparam table confs the OIDC configurations of all those policies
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

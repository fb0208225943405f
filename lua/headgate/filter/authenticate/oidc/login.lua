--- The authorization code flow (OpenID Connect Core, section 3.1) with PKCE (RFC 7636). No proxy
-- remembers an attempt: it is sealed into the parameter state, and a small cookie of its own ties
-- it to the browser. So any edge host can finish it, and tabs do not disturb each other.
local base64url = require "headgate.filter.authenticate.base64url"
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

local function scopes_of(conf, provider)
    return conf.scopes or "openid email profile" .. (provider.offline and " offline_access" or "")
end

--- @tparam table o client: see client.lua; providers: see provider.lua; now
-- @treturn table begin(conf, r) and finish(confs, r), which answer
function _M.new(o)
    local client = o.client
    local self = {}

    --- Send the browser to the provider.
    function self.begin(conf, r)
        local origin = page.origin(r)
        if not origin then
            return r:answer(400)
        end
        local provider = client.reach(conf, r)
        if not provider then
            return r:answer(503, RETRY_AFTER)
        end
        local attempt = {
            id = seal.random(6), browser = seal.random(16), nonce = seal.random(16),
            verifier = seal.random(32), ends = ngx.time() + ATTEMPT_SECONDS, target = target_of(r),
        }
        cookies.set(cookie_of(attempt), r, attempt.browser, ATTEMPT_SECONDS)
        return page.redirect(r, clients.url(provider.authorizationURL, {
            { "response_type", "code" }, { "client_id", conf.clientID },
            { "redirect_uri", origin .. page.CALLBACK }, { "scope", scopes_of(conf, provider) },
            { "state", seal.close(conf.secret, sessions.bound(conf, r, "state"), attempt) },
            { "nonce", attempt.nonce }, { "code_challenge_method", "S256" },
            { "code_challenge", base64url.encode(crypto.digest("sha256", attempt.verifier)) },
        }))
    end

    --- Show and log why a login has failed. It never redirects, which could go on for ever.
    local function fail(conf, r, attempt, failure)
        local why, origin = failure.why, page.origin(r)
        if failure.code then
            why = why .. "; " .. (ADVICE[failure.code] or REGISTER):gsub("{(%l+)}", {
                client = "the client " .. conf.clientID, callback = origin .. page.CALLBACK,
                scopes = scopes_of(conf, o.providers.get(conf.provider, r) or {}),
            })
        end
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
                status = code == "access_denied" and 403 or nil,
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

    local function complete(conf, r, attempt, args)
        local provider = o.providers.get(conf.provider, r)
        local tokens, failure = redeem(conf, provider, r, attempt, args)
        local session
        if tokens then
            session, failure = client.session(conf, provider, r, tokens,
                { id = seal.random(12), began = ngx.time(), nonce = attempt.nonce })
        end
        if not session then
            return fail(conf, r, attempt, failure)
        end
        local value, length = sessions.seal(conf, r, session)
        if not value then
            return fail(conf, r, attempt, { why = ("the session takes %d bytes, and a cookie holds "
                .. "%d; forward fewer claims, or have the provider send fewer groups")
                :format(length, cookies.MAX_VALUE) })
        end
        sessions.send(conf, r, session, value)
        local hint = provider.endSessionURL
            and seal.close(conf.secret, sessions.bound(conf, r, "hint"), { tokens.id_token })
        if hint and #hint <= cookies.MAX_VALUE then
            cookies.set(conf.hint, r, hint, conf.lifetime)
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

-- Runs the whole OpenID Connect login against a scripted identity provider, with a fake clock.
-- It covers the ways in which providers differ, and what happens when they fail.
require "spec.support.openssl"
local base64url = require "headgate.filter.authenticate.base64url"
local cjson = require "cjson.safe"
local fixture = require "spec.support.fixture"

local ORIGIN = "https://shop.test"
local PAGE = { http_sec_fetch_mode = "navigate", http_sec_fetch_dest = "document" }
local SCRIPT = { http_sec_fetch_mode = "cors", http_sec_fetch_dest = "empty" }
local PROVIDER_MODULE = "headgate.filter.authenticate.provider"
local METHOD_MODULE = "headgate.filter.authenticate.oidc.method"

local function noop() end
local function identity(text) return text end

local function query_of(text)
    local fields = {}
    local query = text:gsub("^.-%?", "") -- a form body has no "?", and stays as it is
    for name, value in query:gmatch("([^&=]+)=([^&]*)") do
        fields[name] = value
    end
    return fields
end

describe("a login", function()
    local now, logged, cookie_jar
    local conf, method, route
    -- These three variables make up the fake provider:
    --   responses     a { status, body } for each endpoint, or a function that returns one. An endpoint without an entry times out.
    --                 For example, responses.token[2] is the body of the token endpoint.
    --   calls         the requests that the provider has received
    --   valid_tokens  the claims of each token that has a valid signature
    local responses, calls, valid_tokens
    local real_ngx, real_provider, real_method
    local counted_metrics -- one "NAME RESULT" for each increment of a counter

    local function call_provider(endpoint, _, request)
        calls[#calls + 1] = { endpoint = endpoint, request = request }
        local response = responses[endpoint]
        if type(response) == "function" then
            response = response(request)
        end
        if not response then
            return nil, "timeout"
        end
        local status, body = response[1], response[2]
        if type(body) == "table" then
            body = cjson.encode(body)
        end
        return { status = status, body = body }
    end

    local function verify(_, token)
        if not valid_tokens[token] then
            return nil, "the signature of the token is invalid", 401
        end
        return cjson.decode(cjson.encode(valid_tokens[token])) -- a deep copy
    end

    local function count_calls(endpoint)
        local count = 0
        for _, made in ipairs(calls) do
            count = count + (made.endpoint == endpoint and 1 or 0)
        end
        return count
    end

    local function new_dict()
        local entries, dict = {}, {}
        function dict.get(_, key)
            local entry = entries[key]
            if entry and now < entry.ends then
                return entry.value
            end
            return nil
        end
        function dict.set(_, key, value, seconds)
            entries[key] = { value = value, ends = now + (seconds or math.huge) }
            return true
        end
        function dict.add(_, key, value, seconds)
            if dict:get(key) ~= nil then
                return false
            end
            return dict:set(key, value, seconds)
        end
        function dict.incr(_, key, step, initial)
            dict:set(key, (dict:get(key) or initial) + step)
            return dict:get(key)
        end
        dict.delete, dict.expire, dict.reset_at = noop, noop, noop
        return dict
    end

    local function new_request(path, variables)
        local cookies = {}
        for name, value in pairs(cookie_jar) do
            cookies[#cookies + 1] = name .. "=" .. value
        end
        local header = table.concat(cookies, "; ")
        local all = setmetatable({
            host = "shop.test", request_method = "GET", request_uri = path, http_cookie = header,
            binary_remote_addr = "\127\0\0\1",
        }, { __index = variables })
        local r = { path = path, sent_cookies = header, stamp = 1, response = { get = noop, set = noop } }
        function r.get(name) return all[name] end
        function r.scheme() return "https" end
        function r.authority() return "shop.test" end
        function r.routes_with_paths() return { route } end
        function r.after_filters(_, run) run() end
        function r.response.add(name, text)
            if name == "Set-Cookie" then
                local cookie, value = text:match("^([^=]+)=([^;]*)")
                cookie_jar[cookie] = value ~= "" and value or nil
            end
        end
        function r.answer(_, status)
            r.status = status
            return true
        end
        function r.respond(_, status, reason, body)
            r.status, r.reason, r.body = status, reason, body
            return true
        end
        function r.redirect(_, url, status)
            r.status, r.location = status, url
            return true
        end
        return r
    end

    local function request(kind)
        local r = new_request("/page", kind)
        local claims = method.identify(conf, r)
        if type(claims) == "table" then
            r.status, r.claims = 200, claims
        elseif not claims then
            local responded = method.sign_in(conf, r)
            if not responded then
                r.status = method.refuse(conf, r)
            end
        end
        return r
    end

    local function return_from_provider(redirected, args)
        local query = query_of(redirected.location)
        valid_tokens.id.nonce = query.nonce -- `id` is the ID token, in which a provider repeats the nonce of the redirect
        args = args or { code = "code" }
        args.state = query.state
        _G.ngx.req.get_uri_args = function() return args end
        local r = new_request("/.headgate/callback", PAGE)
        method.serve({ conf }, r)
        return r
    end

    local function log_in(settings)
        for name, value in pairs(settings or {}) do
            conf[name] = value
        end
        assert.equal(ORIGIN .. "/page", return_from_provider(request(PAGE)).location)
    end

    local function log_out()
        local r = new_request("/.headgate/logout", PAGE)
        method.serve({ conf }, r)
        return r.location
    end

    before_each(function()
        now = 1000
        logged = ""
        cookie_jar, calls = {}, {}
        valid_tokens = { id = { sub = "ann", iss = "i" } }
        responses = {
            jwks = { 200, { keys = {} } }, revocation = { 200, "" },
            token = { 200, { access_token = "access", id_token = "id", refresh_token = "r" } },
            userinfo = { 200, { sub = "ann", groups = { "staff" } } },
        }
        -- In place of URLs, the endpoints that the proxy calls have the names of their entries in `responses`.
        local provider = {
            authorizationURL = "https://id.test/auth", endSessionURL = "https://id.test/end",
            token = "token", jwks = "jwks", userinfo = "userinfo", revocation = "revocation",
        }
        local function clock() return now end
        counted_metrics = {}
        real_ngx = _G.ngx
        _G.ngx = {
            now = clock, time = clock, escape_uri = identity, encode_base64 = identity, req = {},
            crc32_long = fixture.crc32,
            ERR = "", WARN = "", INFO = "", shared = { headgate_logins = new_dict() },
            log = function(...) logged = logged .. table.concat({ ... }) .. "\n" end,
        }
        -- Replace the module that talks to the provider, and load the login module again so that it uses the fake.
        real_provider, real_method = package.loaded[PROVIDER_MODULE], package.loaded[METHOD_MODULE]
        package.loaded[METHOD_MODULE] = nil
        package.loaded[PROVIDER_MODULE] = {
            new = function()
                return { get = function() return provider end, call = call_provider, verify = verify }
            end,
        }
        method = require(METHOD_MODULE).new({
            now = clock, sign = identity, store = new_dict, max_header_bytes = 8192, defer = identity,
            counter = function(name, _, result)
                return function() counted_metrics[#counted_metrics + 1] = table.concat({ name, result }, " ") end
            end,
        })
        conf = {
            id = "0123456789ab", provider = "p", providerName = "generic", clientID = "edge",
            clientSecret = "secret", key = base64url.encode(("k"):rep(32)), lifetime = 12 * 3600,
            scopes = "openid email offline_access", recheckAfter = 300,
        }
        route = {
            needed_claims = { groups = true, email = true }, claims_from = { ["a/b"] = "a/b" },
        }
        method.build(conf, route, { policy = "a/b" })
    end)

    after_each(function()
        _G.ngx = real_ngx
        package.loaded[PROVIDER_MODULE], package.loaded[METHOD_MODULE] = real_provider, real_method
    end)

    describe("without a refresh token", function()
        before_each(function() responses.token[2].refresh_token = nil end)

        it("is rechecked at a page load, also while scripts keep the session in use", function()
            log_in({ parameters = "prompt=consent", recheckParameters = "a=b", loginHint = "sub" })
            now = now + 290
            assert.equal(200, request(PAGE).status)
            now = now + 10
            assert.equal(200, request(SCRIPT).status)
            local redirected = request(PAGE)
            local query = query_of(redirected.location)
            -- The recheck drops the scope offline_access, because that scope may need consent, which prompt=none forbids.
            assert.same({ "none", "ann", "b", "openid email" },
                { query.prompt, query.login_hint, query.a, query.scope })

            -- The recheck also updates the user's claims.
            responses.userinfo[2].groups = { "other" }
            assert.equal(ORIGIN .. "/page", return_from_provider(redirected).location)
            assert.same({ "other" }, request(PAGE).claims.groups)
        end)

        for scopes, expected in pairs({
            ["offline_access openid email"] = "openid email",
            ["openid offline_access offline_access email"] = "openid email",
            ["openid api:offline_access"] = "openid api:offline_access",
        }) do
            it("is rechecked with the scopes '" .. expected .. "' after a login with '" .. scopes .. "'", function()
                log_in({ scopes = scopes })
                now = now + 300
                assert.equal(expected, query_of(request(PAGE).location).scope)
            end)
        end

        it("counts a login, but no recheck", function()
            log_in()
            now = now + 300
            return_from_provider(request(PAGE)) -- a recheck
            cookie_jar = {}
            return_from_provider(request(PAGE), { error = "access_denied" }) -- a new login, which fails
            assert.same({ "logins_total succeeded", "logins_total failed" }, counted_metrics)
        end)

        it("counts the missing refresh token once, if the provider was expected to issue it", function()
            log_in({ expectsRefresh = true })
            now = now + 300
            return_from_provider(request(PAGE))
            assert.same({ "logins_total succeeded", "missing_refresh_tokens_total" }, counted_metrics)
        end)

        it("is not rechecked in a frame or by a prefetch", function()
            log_in()
            now = now + 300
            for _, kind in ipairs({
                { http_sec_fetch_mode = "navigate", http_sec_fetch_dest = "iframe" },
                { http_sec_fetch_mode = "navigate", http_sec_purpose = "prefetch" },
            }) do
                assert.equal(200, request(kind).status)
            end
        end)

        it("does not outlive its lifetime by being rechecked", function()
            log_in({ lifetime = 400 })
            now = now + 300
            return_from_provider(request(PAGE))
            now = now + 100
            assert.equal(401, request(SCRIPT).status)
        end)

        -- Each function prepares a failed recheck, and may return the query arguments of the callback.
        for name, prepare in pairs({
            ["asks for a login"] = function() return { error = "login_required" } end,
            ["names another user"] = function() valid_tokens.id.sub = "bob" end,
            ["sends no ID token"] = function() responses.token[2].id_token = nil end,
        }) do
            it("ends, with all copies of its cookie, if the provider " .. name, function()
                log_in()
                local copy = cjson.decode(cjson.encode(cookie_jar))
                now = now + 300
                local redirected = request(PAGE)
                local callback_args = prepare()
                local query = query_of(return_from_provider(redirected, callback_args).location)
                -- A normal login begins, without prompt=none.
                assert.equal("edge", query.client_id)
                assert.is_nil(query.prompt)
                assert.equal(401, request(SCRIPT).status)
                cookie_jar = copy -- the cookie from before the recheck must not work either
                assert.equal(401, request(SCRIPT).status)
            end)
        end

        it("rejects scripts 60 seconds after an unfinished recheck, until a recheck completes", function()
            log_in()
            now = now + 300
            assert.equal(303, request(PAGE).status) -- the recheck begins, but the browser does not follow the redirect
            now = now + 50
            assert.equal(303, request(PAGE).status)
            assert.equal(200, request(SCRIPT).status)
            now = now + 10
            assert.equal(401, request(SCRIPT).status)
            return_from_provider(request(PAGE))
            now = now + 60
            assert.equal(200, request(SCRIPT).status)
        end)

        it("refuses scripts after recheckDeadline, until a page load has confirmed it", function()
            log_in({ recheckDeadline = 600 })
            now = now + 590
            assert.equal(200, request(SCRIPT).status)
            now = now + 10
            assert.equal(401, request(SCRIPT).status)
            return_from_provider(request(PAGE))
            assert.equal(200, request(SCRIPT).status)
        end)

        it("admits all requests while the provider is down, even after the deadline", function()
            log_in({ recheckDeadline = 600 })
            responses.jwks = nil -- the proxy probes the provider by fetching its keys, and that request times out
            now = now + 700
            assert.same({ 200, 200 }, { request(SCRIPT).status, request(PAGE).status })
        end)

        it("goes on if the provider fails in the middle of a recheck", function()
            log_in()
            responses.token = { 503, "" }
            -- The provider fails in two ways: its token endpoint rejects the code with 503, or the callback itself reports an error.
            for _, args in ipairs({ { code = "code" }, { error = "temporarily_unavailable" } }) do
                now = now + 300
                assert.equal(ORIGIN .. "/page", return_from_provider(request(PAGE), args).location)
                assert.equal(200, request(PAGE).status)
                now = now + 100
                assert.equal(200, request(SCRIPT).status)
            end
        end)

        it("does not let a user escape the deadline by making up an outage", function()
            log_in({ recheckDeadline = 600 })
            now = now + 600
            -- The user can forge this error in the callback's URL. So the proxy must not take it for an outage, which would lift the
            -- deadline. It trusts only its own probe, which finds the provider healthy.
            return_from_provider(request(PAGE), { error = "temporarily_unavailable" })
            assert.equal(401, request(SCRIPT).status)
            assert.equal(303, request(PAGE).status)
        end)

        it("is reported once if a refresh token was expected", function()
            log_in({ expectsRefresh = true })
            cookie_jar = {}
            log_in()
            local _, warning_count = logged:gsub("policy a/b: [^\n]* no refresh token", "")
            assert.equal(1, warning_count)
        end)
    end)

    it("sends the parameters, and drops scopes until the provider accepts them", function()
        -- Each time that the provider rejects the scopes, the proxy redirects to it again with the next entry of fallbackScopes. When no
        -- entry is left, the login fails with an error page.
        conf.parameters = "access_type=offline"
        conf.fallbackScopes = { "openid email", "openid" }
        local first = request(PAGE)
        assert.equal("offline", query_of(first.location).access_type)
        local second = return_from_provider(first, { error = "invalid_scope" })
        assert.equal("openid email", query_of(second.location).scope)
        local third = return_from_provider(second,
            { error = "invalid_request", error_description = "invalid_scope" })
        assert.equal("openid", query_of(third.location).scope)
        local response = return_from_provider(third, { error = "invalid_scope" })
        assert.equal(502, response.status)
        assert.matches("<title>", response.body, 1, true)

        -- In a second login, the provider accepts the first fallback.
        local retried = return_from_provider(request(PAGE), { error = "invalid_scope" })
        local accepted = return_from_provider(retried)
        assert.equal(ORIGIN .. "/page", accepted.location)
    end)

    it("finds out that the client must send its secret in the body, and remembers it", function()
        -- The provider rejects the secret in the Authorization header, which the client tries first.
        local tokens = responses.token
        responses.token = function(sent)
            if query_of(sent.body).client_secret == "secret" and not sent.headers.authorization then
                return tokens
            end
            return { 401, { error = "invalid_client" } }
        end
        log_in()
        now = now + 300
        assert.equal(200, request(SCRIPT).status)
        assert.equal(3, count_calls("token")) -- two tries at the login, and only one at the refresh
        log_out()
        assert.equal("secret", query_of(calls[#calls].request.body).client_secret)
    end)

    for name, outage in pairs({
        ["403 for everything"] = { jwks = { 403, "<h1>" }, token = { 403, "<h1>" } },
        ["401 for everything"] = { jwks = { 401, "<h1>" }, token = { 401, "<h1>" } },
        ["a maintenance page"] = { jwks = { 200, "<h1>" }, token = { 200, "<h1>" } },
        ["403 for the token endpoint"] = { token = { 403, "<h1>" } },
        ["404 for the token endpoint"] = { token = { 404, { error = "Not Found" } } },
    }) do
        it("survives a web server that answers with " .. name, function()
            log_in()
            local healthy = responses
            responses = setmetatable(outage, { __index = healthy }) -- endpoints that the outage does not list stay healthy
            now = now + 300
            assert.equal(200, request(SCRIPT).status)
            responses, calls = healthy, {}
            now = now + 15 -- a failed refresh is retried after 10 seconds
            assert.equal(200, request(SCRIPT).status)
            assert.equal(1, count_calls("token"))
        end)
    end

    for _, refusal in ipairs({ { 400, "no" }, { 403, { error = "invalid_grant" } } }) do
        it("ends if the provider refuses its refresh with " .. refusal[1], function()
            log_in()
            responses.token = refusal
            now = now + 300
            assert.equal(401, request(SCRIPT).status)
        end)
    end

    it("keeps its claims when userinfo refuses, but not for more than five minutes", function()
        log_in()
        responses.userinfo = { 403, "" }
        -- The first request of this loop refreshes the session, and meets the first refusal. The groups must still be there 290 seconds
        -- after that, and must be gone after 300 seconds.
        for _ = 1, 2 do
            now = now + 290
            assert.same({ "staff" }, request(SCRIPT).claims.groups)
        end
        now = now + 10
        assert.is_nil(request(SCRIPT).claims.groups)
    end)

    it("keeps its claims for as long as userinfo is down", function()
        log_in()
        responses.userinfo = { 503, "" }
        for _ = 1, 4 do
            now = now + 300
            assert.same({ "staff" }, request(SCRIPT).claims.groups)
        end
    end)

    it("asks userinfo again soon if it has refused at the login", function()
        local healthy = responses.userinfo
        responses.userinfo = { 403, "" }
        log_in()
        responses.userinfo = healthy
        now = now + 10
        assert.same({ "staff" }, request(SCRIPT).claims.groups)
    end)

    it("reads a signed userinfo response only if its signature is valid", function()
        responses.userinfo = { 200, "info\n" } -- the body is the signed token "info", which is not valid yet
        log_in()
        assert.is_nil(request(SCRIPT).claims.groups)
        valid_tokens.info = { sub = "ann", iss = "i", aud = "edge", groups = { "staff" } }
        now = now + 300
        assert.same({ sub = "ann", iss = "i", groups = { "staff" } }, request(SCRIPT).claims)
    end)

    it("takes the listed claims from an access token of this user and client", function()
        local roles = { roles = { "staff" } }
        valid_tokens.access = { sub = "ann", azp = "edge", realm_access = roles, scope = "x" }
        log_in({ accessTokenClaims = { "realm_access" } })
        local claims = request(SCRIPT).claims
        assert.same(roles, claims.realm_access)
        assert.is_nil(claims.scope)
        -- A token of another user (sub) or for another client (azp) must not supply claims.
        for _, other in ipairs({ { sub = "bob" }, { azp = "other" } }) do
            other.realm_access = roles
            valid_tokens.access = other
            now = now + 300
            assert.is_nil(request(SCRIPT).claims.realm_access)
        end
    end)

    it("trusts an unverified email address only while trustEmail is set", function()
        valid_tokens.id.email, valid_tokens.id.email_verified = "ann@a.test", false
        log_in()
        assert.is_false(request(SCRIPT).claims.email_verified)
        assert.matches("policy a/b: .* not verified.* set trustEmail", logged)
        conf.trustEmail = true
        now = now + 300 -- this request refreshes the session
        assert.is_true(request(SCRIPT).claims.email_verified)
        conf.trustEmail = nil
        assert.is_false(request(SCRIPT).claims.email_verified)
    end)

    it("ends at the provider's own logout endpoint", function()
        log_in({ logout = { url = "https://id.test/out", returnParameter = "to" } })
        assert.equal("https://id.test/out?client_id=edge", log_out())
        conf.logout.needsReturn = true
        log_in()
        assert.equal("https://id.test/out?client_id=edge&to=" .. ORIGIN .. "/", log_out())
        log_in({ afterLogout = "https://a.test/bye" })
        assert.equal("https://id.test/out?client_id=edge&to=https://a.test/bye", log_out())
        log_in({ logout = { url = "https://id.test/out?a=b" } })
        assert.equal("https://id.test/out?a=b", log_out())
    end)

    it("revokes no token at a provider where that would end other sessions", function()
        log_in({ skipRevocation = true })
        log_out()
        assert.equal(0, count_calls("revocation"))
    end)
end)

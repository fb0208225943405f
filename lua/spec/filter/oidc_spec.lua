-- Unit tests of the OIDC login, mostly with input that a real provider would not send. test/system/login tests the whole flow with a
-- real provider.
require "spec.support.openssl"
local cjson = require "cjson.safe"
local oauth_client = require "headgate.filter.authenticate.oidc.client"
local fixture = require "spec.support.fixture"
local cookie_parser = require "headgate.pdk.cookies"
local session_refresher = require "headgate.filter.authenticate.oidc.refresh"
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"
local claim_to_string = require("headgate.pdk.claims").text

local ENCRYPTION_KEY = ("k"):rep(32)
local MAX_COOKIE_VALUES = 4 -- the parser ignores further cookies of the same name
local SEED = tonumber(os.getenv("HEADGATE_TEST_SEED")) or 1

local function pick(list)
    return list[math.random(#list)]
end

describe("the cookies of a login", function()
    local NAME = "__Host-headgate-session-1"
    local PIECES = {
        NAME, NAME .. "=", "; " .. NAME .. "=", NAME:upper(), "headgate-session-", "__Host-", ";",
        "__Secure-", "; ", " ", "\t", "=", ",", '"', "%", "a", "b=c", "\0", "\255", "(", "-",
    }

    --- A simple parser to compare with.
    local function reference_parse(header)
        local values, others = {}, {}
        for part in (header .. ";"):gmatch("([^;]*);") do
            local cookie = part:match("^[ \t]*(.-)[ \t]*$")
            local name, value = cookie:match("^([^=]*)=(.*)$")
            if name == NAME and #values < MAX_COOKIE_VALUES then
                values[#values + 1] = value
            end
            local is_session_cookie = cookie:find("^headgate%-session%-")
                or cookie:find("^__Secure%-headgate%-session%-")
                or cookie:find("^__Host%-headgate%-session%-")
            if cookie ~= "" and not is_session_cookie then
                others[#others + 1] = cookie
            end
        end
        if #others == 0 then
            return values, nil
        end
        return values, table.concat(others, "; ")
    end

    it("are found and removed in random headers just as the reference parser does", function()
        math.randomseed(SEED)
        local found = 0
        for _ = 1, 10000 do
            local parts = {}
            for i = 1, math.random(0, 14) do
                parts[i] = pick(PIECES)
            end
            local header = table.concat(parts)
            local values, remaining_header = reference_parse(header)
            local got = cookie_parser.values(header, NAME)
            local same_values = #got == #values and table.concat(got, ";") == table.concat(values, ";")
            if not same_values or cookie_parser.without_sessions(header) ~= remaining_header then
                error(("seed %d: %q"):format(SEED, header))
            end
            found = found + #values
        end
        assert.is_true(found > 1000) -- the random headers must contain the cookie often enough to test something
    end)

    it("decrypt only with the same key and purpose", function()
        local sealed = seal.encrypt(ENCRYPTION_KEY, "use", { a = "b" })
        assert.same({ a = "b" }, seal.decrypt(ENCRYPTION_KEY, "use", sealed))
        local other_key = ("x"):rep(32)
        assert.is_nil(seal.decrypt(other_key, "use", sealed))
        assert.is_nil(seal.decrypt(ENCRYPTION_KEY, "other use", sealed))
        assert.are_not.equal(sealed, seal.encrypt(ENCRYPTION_KEY, "use", { a = "b" }))
    end)

    it("fail to decrypt after any random change", function()
        math.randomseed(SEED)
        for _ = 1, 5000 do
            local sealed = seal.encrypt(ENCRYPTION_KEY, "use", { ("x"):rep(math.random(0, 40)) })
            local position = math.random(#sealed + 1)
            local inserted = pick({ "", "A", "=", "AAAA", "_", string.char(math.random(0, 255)) })
            local deleted_bytes = pick({ 0, 1, 999 }) -- 999 deletes everything from `position` on
            local changed = sealed:sub(1, position - 1) .. inserted .. sealed:sub(position + deleted_bytes)
            local decrypts = seal.decrypt(ENCRYPTION_KEY, "use", changed) ~= nil
            local is_unchanged = changed == sealed
            if decrypts ~= is_unchanged then
                error(("seed %d: %q for %q"):format(SEED, changed, sealed))
            end
        end
    end)
end)

describe("a session", function()
    local CONF = {
        policy = "a/b", id = "1", provider = "p", clientID = "edge", clientSecret = "s",
        secret = ENCRYPTION_KEY, lifetime = 3600,
    }
    local MAX_HEADER_BYTES = 8192
    sessions.prepare(CONF, MAX_HEADER_BYTES)
    local now
    -- The fake identity provider has the endpoints "token", "jwks" and "userinfo". Each endpoint's URL is simply its name, which is also
    -- its key in `responses` and `last_requests`.
    local provider
    local real_ngx
    local responses -- the fake provider's response for each endpoint, or nil for a timeout
    local last_requests
    local id_token_claims
    local r

    local function noop() end
    local function unchanged(text) return text end

    local function new_proxy(name)
        local deps = { proxy = name, sign = unchanged, dict = fixture.dict() }
        deps.dict.add, deps.dict.set = deps.dict.safe_add, deps.dict.safe_set
        deps.providers = {
            get = function() return provider end,
            verify = function() return id_token_claims end, -- every token is valid, and has these claims
            call = function(endpoint, _, request)
                last_requests[endpoint] = request
                local response = responses[endpoint]
                local encoded = response and { status = response.status, body = cjson.encode(response.body) }
                return encoded, "timeout" -- the error matters only if there is no response
            end,
        }
        deps.client = oauth_client.new(deps)
        -- defer registers a cleanup, and returns the function that runs it. The real defer also runs it when a request is aborted.
        deps.defer = function(cleanup) return cleanup end
        return deps.client, session_refresher.new(deps)
    end

    local function new_refresher(proxy_name)
        local _, refresher = new_proxy(proxy_name)
        return refresher
    end

    local function login()
        local client = new_proxy("one")
        -- The browser has begun this login with the nonce "n", so the ID token must have that nonce too.
        return client.build_session(CONF, provider, r, responses.token.body, { id = "id", began = now, nonce = "n" })
    end

    before_each(function()
        now = 1000
        last_requests = {}
        real_ngx = _G.ngx
        _G.ngx = {
            now = function() return now end, log = noop, escape_uri = unchanged, encode_base64 = unchanged,
        }
        provider = { authorizationURL = "u", token = "token", jwks = "jwks", userinfo = "userinfo" }
        id_token_claims = { sub = "ann", iss = "i", nonce = "n", exp = 1, role = "admin" }
        responses = {
            jwks = { status = 200, body = { keys = {} } },
            userinfo = { status = 200, body = { sub = "ann", groups = { "g" }, role = "x" } },
            token = { status = 200, body = { access_token = "a", id_token = "t", refresh_token = "r1" } },
        }
        r = {
            get = unchanged, -- each nginx variable has its own name as its value
            scheme = function() return "https" end,
            after_filters = noop,
            -- Only the first route has our policy (CONF.policy). So a login in these tests needs the claim "groups", but not "team".
            routes_with_paths = function()
                return {
                    { needed_claims = { groups = true }, claims_from = { ["a/b"] = "a/b" } },
                    { needed_claims = { team = true }, claims_from = { ["c/d"] = "c/d" } },
                }
            end,
        }
    end)

    after_each(function() _G.ngx = real_ngx end)

    it("merges the claims of the ID token and userinfo, and prefers the ID token", function()
        -- "role" is in both, and "groups" is only in userinfo.
        assert.same({ sub = "ann", iss = "i", role = "admin", groups = { "g" } }, login().claims)
    end)

    it("keeps all digits of a long number", function()
        -- cjson writes only 14 digits of a number, so the session stores longer numbers as strings.
        id_token_claims.id = 1234567890123456
        id_token_claims.org = { ids = { 7, -123456789012345 } }
        local sealed = sessions.seal(CONF, r, login())
        local claims = seal.decrypt(ENCRYPTION_KEY, sessions.associated_data(CONF, r, "session"), sealed).claims
        assert.equal("1234567890123456", claim_to_string(claims.id))
        assert.same({ 7, "-123456789012345" }, claims.org.ids)
    end)

    it("ignores userinfo for another user, and email_verified for another address", function()
        -- userinfo confirms a different email address than the ID token has. That must not make boss@a.test count as verified.
        id_token_claims.email = "boss@a.test"
        responses.userinfo.body = { sub = "ann", email = "ann@a.test", email_verified = true }
        assert.is_nil(login().claims.email_verified)
        responses.userinfo.body = { sub = "bob", groups = { "g" } }
        assert.is_nil(login().claims.groups)
    end)

    for name, claims in pairs({
        ["no nonce"] = { sub = "ann" },
        ["another nonce"] = { sub = "ann", nonce = "m" },
        ["another client"] = { sub = "ann", nonce = "n", azp = "x" },
        ["no user"] = { nonce = "n" },
    }) do
        it("does not begin with an ID token that has " .. name, function()
            id_token_claims = claims
            assert.is_nil((login()))
        end)
    end

    it("begins while userinfo is down only if the ID token has all required claims", function()
        -- The required claim "groups" is only in userinfo, so the login fails. It succeeds once the ID token has that claim too.
        responses.userinfo = nil
        local _, failure = login()
        assert.is_true(failure.temporary)
        id_token_claims.groups = { "g" }
        assert.is_table((login()))
    end)

    it("is refreshed first by the proxy that made it, and never without a token", function()
        local session = login()
        local creator, other = new_refresher("one"), new_refresher("two")
        -- The login is at time 1000, and the refresh interval is 300 s. The proxy that has created the session refreshes it after 75% of
        -- the interval. The other proxy waits for the whole interval.
        assert.same({ 1000 + 0.75 * 300, 1000 + 300 }, { creator.due(session), other.due(session) })
        session.token = nil
        assert.equal(math.huge, creator.due(session))
    end)

    -- A refresher caches its results, so pass the same one twice to test that cache. Without the second argument, a new refresher is used,
    -- which always calls the provider.
    local function renew(session, refresher)
        now = session.late
        refresher = refresher or new_refresher("one")
        return refresher.renew(CONF, r, session)
    end

    it("is refreshed once for all requests with its cookie", function()
        local session = login()
        local refresher = new_refresher("one")
        responses.token.body.refresh_token = "r2"
        assert.equal("r2", renew(session, refresher).token)
        last_requests = {}
        -- A second request with the old cookie gets the remembered result, without a request to the provider.
        assert.equal("r2", renew(session, refresher).token)
        assert.same({}, last_requests)
    end)

    it("loses the claims that userinfo has dropped, also without a new ID token", function()
        local session = login()
        responses.token.body = { access_token = "a" } -- neither a new ID token nor a new refresh token
        responses.userinfo.body = { sub = "ann" } -- no longer has "groups"
        session = renew(session)
        assert.same({ sub = "ann", iss = "i", role = "admin" }, session.claims)
        assert.equal("r1", session.token)
    end)

    it("ends if the provider refuses it, or names another user", function()
        local session = login()
        id_token_claims.sub = "bob"
        assert.is_nil(renew(session))
        responses.token = { status = 400, body = { error = "invalid_grant" } }
        assert.is_nil(renew(session))
    end)

    it("survives a provider outage, and keeps an already rotated refresh token", function()
        local session = login()
        -- The provider replaces the refresh token r1 by r2, and then userinfo fails. The session must keep r2, because r1 is used up.
        responses.token.body.refresh_token = "r2"
        responses.userinfo = { status = 502, body = {} }
        assert.equal("r2", renew(session).token)
        responses.token = { status = 503, body = {} }
        assert.same({ "g" }, renew(session).claims.groups)
    end)

    it("sends the secret in the body only if the provider does not support Basic auth", function()
        renew(login())
        assert.equal("Basic edge:s", last_requests.token.headers.authorization) -- the fake encode_base64 does not encode
        provider.authMethods = { "client_secret_post" }
        renew(login())
        assert.is_nil(last_requests.token.headers.authorization)
        assert.matches("&client_id=edge&client_secret=s$", last_requests.token.body)
    end)
end)

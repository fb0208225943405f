-- Unit tests of the OIDC login, mostly with input that a real provider would not send. test/system/login tests the whole flow with a
-- real provider.
require "spec.support.openssl"
local cjson = require "cjson.safe"
local clients = require "headgate.filter.authenticate.oidc.client"
local fixture = require "spec.support.fixture"
local parser = require "headgate.pdk.cookies"
local refreshes = require "headgate.filter.authenticate.oidc.refresh"
local seal = require "headgate.filter.authenticate.oidc.seal"
local sessions = require "headgate.filter.authenticate.oidc.session"
local text_of = require("headgate.pdk.claims").text

local KEY = ("k"):rep(32)
local SEED = tonumber(os.getenv("HEADGATE_TEST_SEED")) or 1

local function pick(list)
    return list[math.random(#list)]
end

describe("the cookies of a login", function()
    local NAME = "__Host-headgate-session-1"
    -- Fragments from which random Cookie headers are built.
    local PIECES = {
        NAME, NAME .. "=", "; " .. NAME .. "=", NAME:upper(), "headgate-session-", "__Host-", ";",
        "__Secure-", "; ", " ", "\t", "=", ",", '"', "%", "a", "b=c", "\0", "\255", "(", "-",
    }

    --- A simple parser to compare with. It returns the first four values of the cookie NAME, and the header without any session cookies.
    local function reference_parse(header)
        local values, others = {}, {}
        for part in (header .. ";"):gmatch("([^;]*);") do
            local cookie = part:match("^[ \t]*(.-)[ \t]*$")
            local name, value = cookie:match("^([^=]*)=(.*)$")
            if name == NAME and #values < 4 then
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
            local values, others = reference_parse(header)
            local got = parser.values(header, NAME)
            if #got ~= #values or table.concat(got, ";") ~= table.concat(values, ";")
                or parser.without_sessions(header) ~= others then
                error(("seed %d: %q"):format(SEED, header))
            end
            found = found + #values
        end
        assert.is_true(found > 1000) -- the random headers must contain the cookie often enough to test something
    end)

    it("decrypt only with the same key and purpose", function()
        local sealed = seal.encrypt(KEY, "use", { a = "b" })
        assert.same({ a = "b" }, seal.decrypt(KEY, "use", sealed))
        assert.is_nil(seal.decrypt(("x"):rep(32), "use", sealed))
        assert.is_nil(seal.decrypt(KEY, "other use", sealed))
        assert.are_not.equal(sealed, seal.encrypt(KEY, "use", { a = "b" }))
    end)

    it("fail to decrypt after any random change", function()
        math.randomseed(SEED)
        for _ = 1, 5000 do
            local sealed = seal.encrypt(KEY, "use", { ("x"):rep(math.random(0, 40)) })
            local from = math.random(#sealed + 1)
            local new = pick({ "", "A", "=", "AAAA", "_", string.char(math.random(0, 255)) })
            -- Insert `new`, or let it replace one character or the whole rest.
            local changed = sealed:sub(1, from - 1) .. new .. sealed:sub(from + pick({ 0, 1, 999 }))
            local decrypts = seal.decrypt(KEY, "use", changed) ~= nil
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
        secret = KEY, lifetime = 3600,
    }
    local MAX_HEADER_BYTES = 8192
    sessions.prepare(CONF, MAX_HEADER_BYTES)
    -- A session is the content of the encrypted login cookie. session.claims describes the user, and session.token is the refresh token.
    -- The proxy (gateway host) that created a session refreshes it first. All other proxies wait until the time session.late.
    local now, provider, real_ngx
    local responses -- the fake provider's response for each endpoint, or nil for a timeout
    local sent -- the last request to each endpoint
    local id_token -- the claims of the ID token
    local r -- the client's request

    local function noop() end
    local function unchanged(text) return text end

    -- Simulate a gateway host with the given name. Returns its OAuth client and its session refresher.
    local function new_proxy(name)
        local deps = { proxy = name, sign = unchanged, dict = fixture.dict() }
        deps.dict.add, deps.dict.set = deps.dict.safe_add, deps.dict.safe_set
        deps.providers = {
            get = function() return provider end,
            verify = function() return id_token end,
            call = function(endpoint, _, request)
                sent[endpoint] = request
                local response = responses[endpoint]
                local encoded = response and { status = response.status, body = cjson.encode(response.body) }
                return encoded, "timeout" -- the error matters only if there is no response
            end,
        }
        deps.client = clients.new(deps)
        deps.defer = function(cleanup) return cleanup end
        return deps.client, refreshes.new(deps)
    end

    local function new_refresher(proxy_name)
        local _, refresher = new_proxy(proxy_name)
        return refresher
    end

    -- Log in on the proxy "one" with the nonce "n". Returns the session, or nil and a failure.
    local function login()
        local client = new_proxy("one")
        return client.session(CONF, provider, r, responses.token.body, { id = "id", began = now, nonce = "n" })
    end

    before_each(function()
        now = 1000
        sent = {}
        real_ngx = _G.ngx
        _G.ngx = {
            now = function() return now end, log = noop, escape_uri = unchanged, encode_base64 = unchanged,
        }
        provider = { authorizationURL = "u", token = "token", jwks = "jwks", userinfo = "userinfo" }
        id_token = { sub = "ann", iss = "i", nonce = "n", exp = 1, role = "admin" }
        responses = {
            jwks = { status = 200, body = { keys = {} } },
            userinfo = { status = 200, body = { sub = "ann", groups = { "g" }, role = "x" } },
            token = { status = 200, body = { access_token = "a", id_token = "t", refresh_token = "r1" } },
        }
        r = {
            get = unchanged, scheme = function() return "https" end, after_filters = noop,
            routes_with_paths = function()
                -- Each route lists the claims that it uses, and the policies that supply them. A login with the policy under test, a/b,
                -- therefore requires the claim "groups", but not "team".
                return {
                    { named_claims = { groups = true }, claims_from = { ["a/b"] = "a/b" } },
                    { named_claims = { team = true }, claims_from = { ["c/d"] = "c/d" } },
                }
            end,
        }
    end)

    after_each(function() _G.ngx = real_ngx end)

    it("merges the claims of the ID token and userinfo, and prefers the ID token", function()
        assert.same({ sub = "ann", iss = "i", role = "admin", groups = { "g" } }, login().claims)
    end)

    it("keeps all digits of a long number", function()
        -- cjson writes only 14 digits of a number, so the session stores longer numbers as strings.
        id_token.id = 1234567890123456
        id_token.org = { ids = { 7, -123456789012345 } }
        local sealed = sessions.seal(CONF, r, login())
        local claims = seal.decrypt(KEY, sessions.associated_data(CONF, r, "session"), sealed).claims
        assert.equal("1234567890123456", text_of(claims.id))
        assert.same({ 7, "-123456789012345" }, claims.org.ids)
    end)

    it("ignores userinfo for another user, and email_verified for another address", function()
        id_token.email = "boss@a.test"
        responses.userinfo.body = { sub = "ann", email = "ann@a.test", email_verified = true }
        assert.is_nil(login().claims.email_verified)
        responses.userinfo.body = { sub = "bob", groups = { "g" } }
        assert.is_nil(login().claims.groups)
    end)

    -- The claim azp (authorized party) names the OAuth client to which the token was issued.
    for name, claims in pairs({
        ["no nonce"] = { sub = "ann" }, ["another nonce"] = { sub = "ann", nonce = "m" },
        ["another client"] = { sub = "ann", nonce = "n", azp = "x" }, ["no user"] = { nonce = "n" },
    }) do
        it("does not begin with an ID token that has " .. name, function()
            id_token = claims
            assert.is_nil((login()))
        end)
    end

    it("begins while userinfo is down only if the ID token has all required claims", function()
        responses.userinfo = nil
        local _, failure = login()
        assert.is_true(failure.temporary)
        id_token.groups = { "g" }
        assert.is_table((login()))
    end)

    it("is refreshed first by the proxy that made it, and never without a token", function()
        local session = login()
        local own, other = new_refresher("one"), new_refresher("two")
        -- The login is at time 1000. Its own proxy refreshes after 75% of the 300 s interval.
        assert.same({ 1225, 1300 }, { own.due(session), other.due(session) })
        session.token = nil
        assert.equal(math.huge, own.due(session))
    end)

    -- Advance the clock until the session is due on every proxy, and refresh it.
    local function renew(session, refresh)
        now = session.late
        refresh = refresh or new_refresher("one")
        return refresh.renew(CONF, r, session)
    end

    it("is refreshed once for all requests with its cookie", function()
        local session = login()
        local refresh = new_refresher("one")
        responses.token.body.refresh_token = "r2"
        assert.equal("r2", renew(session, refresh).token)
        sent = {}
        assert.equal("r2", renew(session, refresh).token)
        assert.same({}, sent)
    end)

    it("loses the claims that userinfo has dropped, also without a new ID token", function()
        local session = login()
        responses.token.body = { access_token = "a" }
        responses.userinfo.body = { sub = "ann" }
        session = renew(session)
        assert.same({ sub = "ann", iss = "i", role = "admin" }, session.claims)
        assert.equal("r1", session.token)
    end)

    it("ends if the provider refuses it, or names another user", function()
        local session = login()
        id_token.sub = "bob"
        assert.is_nil(renew(session))
        responses.token = { status = 400, body = { error = "invalid_grant" } }
        assert.is_nil(renew(session))
    end)

    it("survives a provider outage, and keeps an already rotated refresh token", function()
        local session = login()
        responses.token.body.refresh_token = "r2"
        responses.userinfo = { status = 502, body = {} }
        assert.equal("r2", renew(session).token)
        responses.token = { status = 503, body = {} }
        assert.same({ "g" }, renew(session).claims.groups)
    end)

    it("sends the secret in the body only if the provider does not support Basic auth", function()
        renew(login())
        assert.equal("Basic edge:s", sent.token.headers.authorization)
        provider.authMethods = { "client_secret_post" }
        renew(login())
        assert.is_nil(sent.token.headers.authorization)
        assert.matches("&client_id=edge&client_secret=s$", sent.token.body)
    end)
end)

require "spec.support.openssl"
local base64url = require "headgate.filter.authenticate.base64url"
local crypto = require "headgate.pdk.crypto"
local fixture = require "spec.support.fixture"
local keys = require "headgate.filter.authenticate.keys"
local rotation = require "headgate.filter.authenticate.rotation"
local token = require "headgate.filter.authenticate.token"

local SECRET = ("s"):rep(32)
local NOW = 1000
local KEY = keys.parse_pushed({ { kty = "oct", k = base64url.encode(SECRET) } })[1]
local HEADER = '{"alg":"HS256","kid":"a"}'
local CLAIMS = '{"iss":"app","aud":["x","shop"],"sub":"ann","exp":2000,"nbf":900}'
-- These fragments are chosen to confuse the JWT, base64 and JSON parsers.
local FRAGMENTS = {
    ".", "..", "=", " ", "\0", "\r\n", "A", "-", "_", "+", "/", '"', "\\", "\\u0000", "\\ud800",
    "{", "}", "[", "]", ",", ":", "null", "true", "NaN", "1e999", "-", "0x1", "\255", "none",
    ("["):rep(100), '"crit":[],', '"exp":null,', '"aud":{"a":"shop"},', '"kid":{},', '"alg":[],',
}

local function sign(header, claims)
    local text = base64url.encode(header) .. "." .. base64url.encode(claims)
    return text .. "." .. base64url.encode(crypto.hmac("sha256", SECRET, text))
end

local function verify_token(text)
    local parsed, rejection = token.parse(text)
    rejection = rejection or token.claims_error(parsed.claims, "app", { "shop" }, NOW)
    if rejection then
        assert(rejection:find("^[%a ]+$"), rejection) -- the message must be plain words, without content from the token
        return nil
    end
    local is_authentic = keys.matches_header(KEY, parsed.header)
        and keys.verify(KEY, parsed.header.alg, parsed.signed, parsed.signature)
    if not is_authentic then
        return nil
    end
    return parsed.claims
end

local function mutate(text)
    for _ = 1, math.random(3) do
        local at = math.random(0, #text)
        local piece
        if math.random(3) == 1 then
            piece = string.char(math.random(0, 255))
        elseif math.random(4) == 1 then
            piece = ""
        else
            piece = FRAGMENTS[math.random(#FRAGMENTS)]
        end
        local removed_bytes = math.random(0, 2) ^ 3
        text = text:sub(1, at) .. piece .. text:sub(at + 1 + removed_bytes)
    end
    return text
end

describe("a JWT", function()
    it("is refused after any change", function()
        local good = sign(HEADER, CLAIMS)
        assert.equal("ann", verify_token(good).sub)
        for _ = 1, 20000 do
            local text = mutate(good)
            assert(text == good or not verify_token(text), text)
        end
    end)

    it("needs valid claims, even if its signature is correct", function()
        local passed = 0
        for _ = 1, 20000 do
            local header = math.random(3) == 1 and mutate(HEADER) or HEADER
            local text = mutate(CLAIMS)
            local claims = verify_token(sign(header, text))
            if claims then
                passed = passed + 1
                assert(claims.iss == "app", "accepted a wrong issuer: " .. text)
                assert(claims.exp > NOW and claims.exp < math.huge, "accepted an invalid expiry: " .. text)
                assert(#claims.sub > 0, "accepted an empty subject: " .. text)
                assert(text:find('"shop"'), "accepted a wrong audience: " .. text)
                assert(header:find('"HS256"'), "accepted a wrong algorithm: " .. header)
            end
        end
        assert.is_true(passed > 100) -- enough mutations must be harmless for the test to be meaningful
    end)

    it("is never valid under a damaged key, or with a random signature", function()
        local function random_bytes(n)
            return (("x"):rep(n):gsub(".", function() return string.char(math.random(0, 255)) end))
        end
        local function random_number(byte_count) return base64url.encode(random_bytes(byte_count)) end
        local tried = 0
        for _ = 1, 300 do
            local set = fixture.encode({
                { kty = "RSA", n = random_number(257), e = "AQAB" },
                { kty = "EC", crv = "P-256", x = random_number(32), y = random_number(32) },
                { kty = "OKP", crv = "Ed25519", x = random_number(32), use = "sig" },
            })
            local damaged_set = fixture.decode(mutate(set))
            for _, key in ipairs(keys.parse_published(damaged_set)) do
                for _, alg in ipairs({ "RS256", "PS512", "ES256", "EdDSA", "HS256" }) do
                    if keys.matches_header(key, { alg = alg }) then
                        tried = tried + 1
                        assert(not keys.verify(key, alg, "text", random_bytes(key.signature_bytes)))
                    end
                end
            end
        end
        assert.is_true(tried > 100) -- enough keys must still parse for the test to be meaningful
    end)

    it("is never verified with a symmetric key from a public key set", function()
        assert.same({}, keys.parse_published({ { kty = "oct", k = base64url.encode(SECRET) } }))
    end)
end)

describe("the signing keys of an identity provider", function()
    it("are refetched after ten minutes, and are kept if the fetch fails", function()
        local dict = fixture.dict()
        local clock = 0
        local response -- the provider's response; nil means a timeout
        local calls = 0
        dict.set, dict.add = dict.safe_set, dict.safe_add
        local key_cache = rotation.new({
            dict = dict, now = function() return clock end,
            ngx = { log = function() end },
            later = function(_, callback, ...)
                local premature = false
                callback(premature, ...)
                return true
            end,
            prepare = function() return "upstream", {} end,
            call = function()
                calls = calls + 1
                return response, "timeout"
            end,
        })
        local client_request = {}
        local provider = { keysID = "a", jwks = {}, signing_keys = { { kid = "pushed" } } }
        local function after(seconds)
            clock = clock + seconds
            -- After a fetch, the short-lived entry "keys asked <keysID>" blocks further fetches. The fake dict ignores TTLs, so remove it.
            dict:delete("keys asked a")
            key_cache.current(provider, client_request) -- fetches the keys if they are due
            local current_keys = key_cache.current(provider, client_request)
            return current_keys[1].kid .. " " .. calls
        end
        assert.equal("pushed 0", after(0))
        assert.equal("pushed 0", after(590))
        assert.equal("pushed 1", after(20)) -- ten minutes have passed, and the fetch times out
        response = { status = 200, body = '{"keys":[]}' }
        assert.equal("pushed 2", after(20)) -- an empty key set counts as a failure
        response.body = ('{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"new","x":"%s"}]}')
            :format(("A"):rep(43)) -- 32 bytes in base64url
        -- The third fetch succeeds, so the fourth happens only after another ten minutes.
        assert.same({ "new 3", "new 3", "new 4" }, { after(20), after(590), after(20) })
    end)
end)

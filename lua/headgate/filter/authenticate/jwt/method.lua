--- The JSON Web Token authentication method (jwt.Conf in Go). Error responses follow RFC 6750. docs/internals/pdk.md describes the
-- hooks and the request object `r`.
local credentials = require "headgate.pdk.credentials"
local crypto = require "headgate.pdk.crypto"
local in_place = require("headgate.pdk.text").in_place
local memory = require "headgate.pdk.memory"
local provider = require "headgate.filter.authenticate.provider"
local OTHER_ISSUER = require("headgate.filter.authenticate.token").OTHER_ISSUER

local _M = { title = "a JSON Web Token" }

-- Each worker caches verified tokens. The TTL limits how long a token is still accepted after the worker has learned that its signing
-- key was withdrawn. The cache holds about 4,000 tokens of 800 bytes.
local CACHE_TTL = 60
local CACHE_BYTES = 8 * 1024 * 1024
-- The cache key uses only the last 24 characters of the token, which belong to its signature. On a hit, the whole token is compared.
local SUFFIX_START = -24 -- for sub(), which counts a negative index from the end
-- The cache normally drops its entries when the configuration version changes. Passing a constant version turns that off. This is safe
-- because the cache key already includes the version of the signing keys.
local FIXED_VERSION = 0
local CHALLENGE = 'Bearer realm="headgate"'
local RETRY_AFTER = { [429] = 1, [503] = 5 } -- seconds, by HTTP status
local SENT_TWICE = { status = 401, why = "the request has more than one token" }

--- @treturn string|nil the value of the first cookie of this name
-- @treturn number how many there are
local function find_cookie(header, name)
    local first, count = nil, 0
    for pair in (header or ""):gmatch("[^; \t][^;]*") do -- each "name=value", without leading blanks
        if pair:sub(1, #name + 1) == name .. "=" then
            first = first or pair:sub(#name + 2)
            count = count + 1
        end
    end
    return first, count
end

--- @return the value of the header or cookie with the token, and how often it was sent. To avoid a copy, a long value may be a
-- string-like view of nginx's memory (span.lua).
local function read_token(conf, r)
    if conf.bearer then -- nginx itself rejects a second Authorization header
        return r.get("http_authorization", in_place), 1
    elseif conf.cookie then
        return find_cookie(r.get("http_cookie"), conf.cookie)
    end
    return r:header(conf.header)
end

function _M.new(pdk)
    local ngx = ngx
    local providers = provider.new(pdk)
    local cache = memory.new(pdk.now, CACHE_BYTES)
    local hooks = {
        -- The router may run this method itself, which saves the internal redirect to the nginx location that runs filters.
        early = function() return true end,
        -- Requests with the same token get the very same claims table.
        remembers = true,
    }

    -- Prepare the configuration once. conf.header or conf.cookie names the place of the token, and entry.policy names the EdgePolicy.
    function hooks.build(conf, route, entry)
        -- All workers count invalid tokens in this store, to rate-limit the clients that send them.
        conf.failures = pdk.store("rates", entry.policy)
        if conf.header then -- The backend receives the token, so tell the response cache that this header is a credential.
            route.credentials = route.credentials or {}
            route.credentials[conf.header] = true
        end
        conf.bearer = conf.header == "authorization"
        local optional = conf.optionalClaims or {}
        conf.optional = {}
        for _, claim in ipairs(optional) do
            conf.optional[claim] = true
        end
        -- Hash all settings that affect verification. The hash is the first part of each cache key.
        local parts = {
            conf.provider, conf.header or "", table.concat(optional),
            conf.trustEmail and "trustEmail" or "", unpack(conf.audiences or {}),
        }
        -- Prefix each part with its length, so that different settings cannot produce the same string.
        for i, part in ipairs(parts) do
            parts[i] = #part .. ":" .. part
        end
        conf.version = crypto.digest("sha256", table.concat(parts))
    end

    -- Verify a token that is not cached, and cache it if it is valid. Return the claims; nil if Authorization has another scheme than
    -- Bearer; or nil and a failure with `status` and `why`.
    local function verify(conf, text, cache_key, r)
        local _, scheme_end = text:find("^[Bb][Ee][Aa][Rr][Ee][Rr] +")
        if conf.bearer and not scheme_end then
            return nil
        end
        -- Look up the identity provider and its keys. It is missing if the headgate daemon has not pushed it to nginx.
        local issuer = providers.get(conf.provider, r)
        if not issuer then
            return nil, { status = 503 }
        end
        local token = text:sub((scheme_end or 0) + 1)
        local claims, why, status = providers.verify(issuer, token, conf.audiences, r, conf)
        if claims then
            if conf.trustEmail then -- the policy treats every email address from this provider as verified
                claims.email_verified = true
            end
            local expires = claims.exp or math.huge
            -- The last argument estimates the entry's size in bytes: the token, and as much again for its claims.
            cache:set(cache_key, FIXED_VERSION, { text = text, claims = claims, expires = expires },
                CACHE_TTL, 2 * #text)
            return claims
        end
        -- A policy may have several JWT methods. Record whether any of them has a more specific error than a wrong issuer.
        r.jwt_has_specific_error = r.jwt_has_specific_error or why ~= OTHER_ISSUER
        return nil, { status = status, why = why }
    end

    -- Return the token's claims; nil if the request has no token; or nil and a failure.
    function hooks.identify(conf, r)
        local text, count = read_token(conf, r)
        if not text and conf.header then -- another check may have removed and saved the header
            text, count = credentials.withheld(r, conf.header)
        end
        if count > 1 then
            return nil, SENT_TWICE
        elseif not text or #text == 0 then
            return nil
        end
        local cache_key = conf.version .. text:sub(SUFFIX_START)
        local cached = cache:get(cache_key, FIXED_VERSION)
        if cached and text == cached.text and ngx.now() < cached.expires then
            return cached.claims
        end
        return verify(conf, tostring(text), cache_key, r)
    end

    -- Return the status, the WWW-Authenticate challenge and the Retry-After value for a rejected request.
    function hooks.refuse(_, r, failure)
        if not failure then
            return 401, CHALLENGE
        elseif failure.status ~= 401 then
            return failure.status, nil, RETRY_AFTER[failure.status]
        elseif failure.why == OTHER_ISSUER and r.jwt_has_specific_error then
            return 401 -- the method for the token's issuer says what is wrong
        end
        return 401,
            CHALLENGE .. ', error="invalid_token", error_description="' .. failure.why .. '"'
    end

    return hooks
end

return _M

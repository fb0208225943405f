--- Verifies the JWTs of an identity provider, and calls the provider's HTTP endpoints. The headgate daemon pushes each provider's issuer,
-- keys and endpoints to nginx (provider.Provider in Go).
local http = require "headgate.pdk.http"
local keys = require "headgate.filter.authenticate.keys"
local rate = require "headgate.pdk.rate"
local rotation = require "headgate.filter.authenticate.rotation"
local token = require "headgate.filter.authenticate.token"
local unmap_ipv4 = require("headgate.pdk.text").unmapped

local _M = { UNKNOWN_KEY = "the key of the token is unknown" }

-- Rejecting a bad signature takes up to 1.3 ms, and the result is never cached. So each client IP may send only 10 bad signatures per
-- second, with a burst of 50.
local FAILURES_PER_PERIOD, PERIOD_SECONDS, FAILURE_BURST = 10, 1, 50
local FAILURE_LIMIT = rate.bucket(FAILURES_PER_PERIOD, PERIOD_SECONDS, FAILURE_BURST)

local function parse_provider(provider)
    provider.signing_keys = keys.parse_pushed(provider.keys)
    return provider
end

local function build_request(endpoint, r, options)
    if not endpoint then
        return nil, "the provider has no usable endpoint of this kind"
    end
    local upstream = r:upstream(endpoint.to.upstream)
    if not upstream then
        return nil, endpoint.host .. " has no address that may be used"
    end
    local headers = { accept = "application/json", ["user-agent"] = "headgate" }
    for name, value in pairs(options.headers or {}) do
        headers[name] = value
    end
    headers.host = endpoint.host
    -- Many providers build their issuer URL from X-Forwarded-Proto, which their public reverse proxy sets. A request to internalURL
    -- bypasses that proxy. Without the header, the tokens would name the issuer "http://login.example" instead of "https://login.example".
    if endpoint.internal then
        headers["x-forwarded-proto"] = "https"
    end
    local request = http.request(endpoint.to, options.method, endpoint.target, headers)
    -- Use a new connection. A pooled connection may have been closed, and the request cannot be retried, because an authorization code
    -- or a refresh token is valid only once.
    request.keepalive = nil
    request.body = options.body
    request.timeout = options.timeout or request.timeout
    r:permit(request, "own_request") -- pdk.call sends only requests with a declared purpose
    return upstream, request
end

function _M.new(pdk)
    local ngx = ngx
    local providers = pdk.setting(parse_provider)
    local key_cache = rotation.new({
        ngx = ngx, dict = ngx.shared.headgate_verdicts, now = pdk.now, call = pdk.call,
        prepare = build_request, later = pdk.later,
    })
    local self = {}

    function self.get(name, r)
        return (providers:get(name, r.stamp))
    end

    local function count_failure(store, limit_id)
        return rate.take(store, limit_id, FAILURE_LIMIT, pdk.now())
    end

    local function verify_with_keys(jwt, key_list)
        local failed_attempts = 0
        for _, key in ipairs(key_list) do
            if keys.matches_header(key, jwt.header) then
                if keys.verify(key, jwt.header.alg, jwt.signed, jwt.signature) then
                    return true, failed_attempts
                end
                failed_attempts = failed_attempts + 1
            end
        end
        return false, failed_attempts
    end

    local function signature_error(provider, jwt, r, store)
        -- An IPv6 client controls a whole /64, so only the first 8 bytes of the IP identify a client. Those bytes are the same in all
        -- IPv4-mapped addresses, such as ::ffff:192.0.2.1, so convert such an address to IPv4 first.
        local client_ip_prefix = unmap_ipv4(r.get("binary_remote_addr")):sub(1, 8)
        -- Each combination of Kubernetes namespace, key set (keysID) and client has its own limit.
        local limit_id = "jwt " .. store.namespace .. " " .. provider.keysID .. client_ip_prefix
        -- To find out whether the client has reached its limit, count a failure. Take it back at once, because the token may be valid.
        if not count_failure(store, limit_id) then
            return "too many invalid tokens came from this address", 429
        end
        rate.give_back(store, limit_id, FAILURE_LIMIT)

        local known_keys = key_cache.current(provider, r)
        local is_valid, failed_attempts = verify_with_keys(jwt, known_keys)
        if is_valid then
            return
        end
        -- Count one failure for each key that was tried, because each attempt costs CPU time.
        for _ = 1, failed_attempts do
            count_failure(store, limit_id)
        end

        -- The provider may have rotated its keys, so fetch them and try again. That can only help in two cases: no known key has the
        -- token's key ID and algorithm, or the token has no key ID (`kid`) and so could belong to any key.
        local no_known_key_fits = failed_attempts == 0
        if no_known_key_fits or not jwt.header.kid then
            local newest_keys = key_cache.renewed(provider, r)
            local has_new_keys = newest_keys ~= known_keys -- the cache returns the same table while the keys are unchanged
            if has_new_keys and verify_with_keys(jwt, newest_keys) then
                return
            elseif #newest_keys == 0 then
                return "the keys of the issuer are not known yet", 503
            elseif no_known_key_fits then
                count_failure(store, limit_id)
                return _M.UNKNOWN_KEY, 401
            end
        end
        return "the signature of the token is invalid", 401
    end

    --- This function may yield. It checks the claims before the signature, because that is much cheaper.
    -- @tparam table conf
    --   failures: the store that counts invalid tokens
    --   optional: the set of claims that the token may lack, or nil
    function self.verify(provider, text, audiences, r, conf)
        local jwt, parse_error = token.parse(text)
        if parse_error then
            return nil, parse_error, 401
        end
        local claims_error = token.claims_error(jwt.claims, provider.issuer, audiences, ngx.now(), conf.optional)
        if claims_error then
            return nil, claims_error, 401
        end
        local reason, status = signature_error(provider, jwt, r, conf.failures)
        if reason then
            return nil, reason, status
        end
        return jwt.claims
    end

    --- This function yields.
    function self.call(endpoint, r, options)
        local upstream, request_or_error = build_request(endpoint, r, options)
        if not upstream then
            return nil, request_or_error
        end
        local request = request_or_error
        local response, err = pdk.call(upstream, request)
        r:refresh() -- pick up any configuration that was pushed during the wait
        -- pdk.call returns a response without a body if it could not read the whole body.
        if response and not response.body and response.status ~= 204 then
            return nil, "the answer is incomplete, or larger than 256 KiB"
        end
        return response, err
    end

    return self
end

return _M

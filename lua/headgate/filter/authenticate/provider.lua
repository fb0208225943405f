--- Verifies the JWTs of an identity provider, and calls the provider's HTTP endpoints. The headgate daemon pushes each provider's
-- issuer, keys and endpoints to nginx (provider.Provider in Go). `r` is the client's request.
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

-- Add the field `usable` to a provider: the list of its parsed signing keys.
local function parse_provider(provider)
    provider.usable = keys.parse_pushed(provider.keys)
    return provider
end

--- Build an HTTP request for an endpoint of a provider. self.call describes the options.
-- @return the upstream and the request for pdk.call, or nil and an error
local function build_request(endpoint, r, options)
    if not endpoint then
        return nil, "the provider has no such endpoint that may be used"
    end
    -- endpoint.to names the server to connect to. Its upstream, the list of its addresses, is nil if there are none.
    local upstream = r:upstream(endpoint.to.upstream)
    if not upstream then
        return nil, endpoint.host .. " has no address that may be used"
    end
    local headers = { accept = "application/json", ["user-agent"] = "headgate" }
    for name, value in pairs(options.headers or {}) do
        headers[name] = value
    end
    headers.host = endpoint.host
    -- An internal endpoint is reached through internalURL, which bypasses the provider's public proxy. Send the header that this proxy
    -- would add, because many providers build their issuer URL from it and from Host.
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

--- @tparam table pdk the services that the proxy offers to filters (plugin development kit)
-- @treturn table an object with the functions get, verify and call
function _M.new(pdk)
    local ngx = ngx
    -- `providers` looks up pushed providers by name. `key_cache` fetches newer signing keys when a provider rotates them.
    local providers = pdk.setting(parse_provider)
    local key_cache = rotation.new({
        ngx = ngx, dict = ngx.shared.headgate_verdicts, now = pdk.now, call = pdk.call,
        prepare = build_request, later = pdk.later,
    })
    local self = {}

    --- @treturn table|nil the named provider; nil if the daemon has not pushed it
    function self.get(name, r)
        return (providers:get(name, r.stamp)) -- r.stamp identifies the version of the configuration
    end

    --- Count one failed verification against a client's rate limit.
    -- @treturn boolean whether the client is still within the limit
    local function count_failure(store, client)
        return rate.take(store, client, FAILURE_LIMIT, pdk.now())
    end

    --- @treturn boolean whether one of the keys has signed the token
    -- @treturn number how many matching keys failed to verify it
    local function verify_with_keys(parsed, key_list)
        local tried = 0
        for _, key in ipairs(key_list) do
            if keys.fits(key, parsed.header) then
                if keys.verify(key, parsed.header.alg, parsed.signed, parsed.signature) then
                    return true, tried
                end
                tried = tried + 1
            end
        end
        return false, tried
    end

    --- @return nothing if the signature is valid; otherwise the reason and an HTTP status
    local function check_signature(provider, parsed, r, store)
        -- The rate limit applies to each namespace, key set and client IP. Use only the first 8 bytes of the IP, because an IPv6
        -- client controls a whole /64.
        local client = "jwt " .. store.namespace .. " " .. provider.keysID
            .. unmap_ipv4(r.get("binary_remote_addr")):sub(1, 8)
        -- Test the limit by counting a failure and then taking it back. Real failures are counted below.
        local within_limit = count_failure(store, client)
        if not within_limit then
            return "too many invalid tokens came from this address", 429
        end
        rate.give_back(store, client, FAILURE_LIMIT)
        local key_list = key_cache.current(provider, r)
        local valid, tried = verify_with_keys(parsed, key_list)
        if valid then
            return
        end
        -- Count one failure for each key that was tried, because each attempt costs CPU time.
        for _ = 1, tried do
            count_failure(store, client)
        end
        -- If no known key matches the token, or the token has no key ID, the provider may have rotated its keys. Fetch them and try
        -- again. `renewed` is the same table as key_list if nothing new was fetched.
        if tried == 0 or not parsed.header.kid then
            local renewed = key_cache.renewed(provider, r)
            if renewed ~= key_list and verify_with_keys(parsed, renewed) then
                return
            elseif not renewed[1] then -- the list is empty
                return "the keys of the issuer are not known yet", 503
            elseif tried == 0 then
                count_failure(store, client)
                return _M.UNKNOWN_KEY, 401
            end
        end
        return "the signature of the token is invalid", 401
    end

    --- Verify a token. This function may yield. It checks the claims before the signature, because that is much cheaper.
    -- @tparam string text the encoded JWT
    -- @tparam table|nil audiences the token must name one audience of this list
    -- @tparam table conf
    --   failures: the store that counts invalid tokens
    --   optional: the set of claims that the token may lack, or nil
    -- @return the claims; or nil, a constant error message, and a status: 401, 429 or 503
    function self.verify(provider, text, audiences, r, conf)
        local parsed, reason = token.parse(text)
        reason = reason
            or token.claims_error(parsed.claims, provider.issuer, audiences, ngx.now(), conf.optional)
        if reason then
            return nil, reason, 401
        end
        local status
        reason, status = check_signature(provider, parsed, r, conf.failures)
        if reason then
            return nil, reason, status
        end
        return parsed.claims
    end

    --- Send a request to an endpoint of a provider. This function yields.
    -- @tparam table options method, and optionally body, timeout (in seconds) and headers (with lower-case names)
    -- @return the response with status, headers and body; or nil and an error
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

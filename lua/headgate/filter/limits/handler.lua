--- Enforces the `limits` block of EdgePolicies (limits.Filter in Go). Limits per second or minute are "rates", which are counted in
-- memory. Limits per hour, day or month are "quotas", which are counted in files. A third kind limits concurrent requests.
--
-- Limits by client IP run before authentication, in hooks.limit. Other limits need the client's claims, which are the attributes that
-- authentication has verified, such as those in a JWT. These limits run after authentication, in hooks.access.
--
-- Each `limit` in conf.list has these settings:
--   requests, per  the allowed number of requests in a period, such as 100 per "minute"
--   concurrent     the allowed number of requests in progress; such a limit has neither `requests` nor `per`
--   by             who gets a separate count: "address", "sub" (the authenticated user), or the name of another claim
--   claims         optional conditions that select the clients to which the limit applies
--   policy         the EdgePolicy that defines the limit, as "namespace/name"
--   ipv6Prefix     the number of leading bits by which IPv6 clients are told apart
--   group          true if all gateway hosts enforce the limit together
--   counters       an ID that is unique to this limit, and keeps its counts apart from those of other limits
local claims = require "headgate.pdk.claims"
local client_name = require("headgate.pdk.text").client_name
local concurrency = require "headgate.filter.limits.concurrency"
local quota = require "headgate.filter.limits.quota"
local rate = require "headgate.filter.limits.rate"

local max = math.max

local _M = {}

local TOO_MANY_REQUESTS = 429

--- Identify the client of a request: by the configured claim, else by the authenticated subject, else by the client IP. Because of this
-- fallback, a client cannot avoid a limit by omitting a claim.
-- @treturn string the client's identifier
-- @treturn string "addresses" or "identities". Quotas keep these two kinds of counts in separate files, so that an attacker with many
--   IP addresses cannot displace the counts of authenticated clients.
local function client_identifier(limit, r, client_claims)
    if client_claims and limit.by ~= "address" then
        local value = limit.read_claim and limit.read_claim(client_claims)
        if value then
            return client_name.of_claim(value), "identities"
        elseif client_claims.sub then
            return client_name.of_subject(client_claims), "identities"
        end
    end
    return client_name.of_address(r.get("binary_remote_addr"), limit.ipv6Prefix), "addresses"
end

local function explain(limit, r)
    local allowance = limit.concurrent and limit.concurrent .. " concurrent requests" or limit.requests .. " requests per " .. limit.per
    r:note("policy " .. limit.policy .. ": " .. allowance
        .. " for each " .. (limit.by == "sub" and "consumer" or limit.by)
        .. (limit.claims_match and " that has certain claims" or "")
        .. (limit.group and ", on all hosts together" or ""))
end

local function save_header_values(r, limit, remaining, reset_seconds)
    local fewest_so_far = r.limits_remaining
    local wins_tie = remaining == fewest_so_far and reset_seconds > r.limits_reset
    if not fewest_so_far or remaining < fewest_so_far or wins_tie then
        r.limits_max = limit.requests
        r.limits_remaining = remaining
        r.limits_reset = reset_seconds
    end
end

function _M.new(pdk)
    local ngx = ngx
    local rates, quotas, concurrent_requests = rate.new(pdk), quota.new(pdk), concurrency.new(pdk)

    --- A rejected request must not use up any limit.
    -- @treturn number|nil the Retry-After in seconds, if the request is rejected
    -- @treturn string|nil the failure reason
    local function count_request(limits, n, r)
        local limit = limits[n]
        if not limit then
            return nil
        end
        local client_claims = limit.needs_claims and r:claims_of(limit)
        if r:exempt(limit) then
            return count_request(limits, n + 1, r)
        elseif r.explaining then -- This is a dry run for `headgate explain`, which has no claims and must count nothing.
            explain(limit, r)
            return count_request(limits, n + 1, r)
        elseif limit.claims_match and not limit.claims_match(client_claims) then
            return count_request(limits, n + 1, r)
        end
        local client, counter_kind = client_identifier(limit, r, client_claims)
        local key = ngx.md5_bin(limit.counters .. client)
        local remaining, reset_seconds = limit.limiter.take(limit, key, counter_kind)
        if not remaining then
            limit.count_rejection()
            if limit.concurrent then
                -- The RateLimit headers describe a period. Those that an earlier stage has saved would contradict the rejection.
                r.limits_remaining = nil
                return reset_seconds, "connection-limited"
            end
            r.limits_max = limit.requests
            r.limits_remaining = 0
            r.limits_reset = max(1, reset_seconds)
            return r.limits_reset, "rate-limited"
        end
        local retry_after, reason = count_request(limits, n + 1, r)
        if retry_after then
            limit.limiter.give_back(limit, key, counter_kind)
        elseif not limit.concurrent then
            save_header_values(r, limit, remaining, reset_seconds)
        end
        return retry_after, reason
    end

    local function enforce(limits, r)
        local retry_after, reason = count_request(limits, 1, r)
        return retry_after and r:answer(TOO_MANY_REQUESTS, reason, retry_after)
    end

    local hooks = {}

    function hooks.build(conf, route)
        conf.limits_before_auth, conf.limits_after_auth, conf.concurrency_limits = {}, {}, {}
        for _, limit in ipairs(conf.list) do
            limit.namespace = limit.policy:match("^[^/]*")
            if limit.concurrent then
                limit.limiter = concurrent_requests
                limit.store = pdk.store("requests", limit.namespace)
                concurrent_requests.prepare(limit)
                table.insert(conf.concurrency_limits, limit)
            else
                limit.limiter = rate.SECONDS[limit.per] and rates or quotas
                -- Rates are counted in this shared memory. A quota falls back to it if its file cannot be used.
                limit.store = pdk.store("rates", limit.namespace)
            end
            limit.count_rejection = pdk.counter("limited_total", limit.by, limit.per or "concurrent", limit.policy)
            limit.claims_match = limit.claims and claims.matcher(limit.claims, route)
            if limit.by ~= "address" and limit.by ~= "sub" then
                limit.read_claim = claims.reader(limit.by, route)
            end
            limit.needs_claims = limit.claims_match or limit.by ~= "address"
            local list = limit.needs_claims and conf.limits_after_auth or conf.limits_before_auth
            -- Put quotas last, so that a flood is rejected before it reaches their files.
            if limit.limiter ~= quotas then
                table.insert(list, 1, limit)
            else
                table.insert(list, limit)
            end
        end
    end

    function hooks.limit(conf, r)
        return enforce(conf.limits_before_auth, r)
    end

    function hooks.access(conf, r)
        return enforce(conf.limits_after_auth, r)
    end

    function hooks.header(_, r)
        if r.limits_remaining then
            local header = ngx.header
            header["RateLimit-Limit"] = r.limits_max
            header["RateLimit-Remaining"] = r.limits_remaining
            header["RateLimit-Reset"] = r.limits_reset
        end
    end

    function hooks.log(conf)
        local limits = conf.concurrency_limits
        for i = 1, #limits do
            concurrent_requests.give_back(limits[i])
        end
    end

    return hooks
end

return _M

--- Applies the limits of policies (limits.Filter): those by address before the other checks, and
-- those that need claims after them.
local claims = require "headgate.pdk.claims"
local quota = require "headgate.filter.limits.quota"
local rate = require "headgate.filter.limits.rate"

local byte, char, max, sub = string.byte, string.char, math.max, string.sub

local _M = {}

local TOO_MANY_REQUESTS = 429
local IPV4_IN_IPV6 = ("\0"):rep(10) .. "\255\255"

--- The part of an address that counts as one client.
local function network(address, bits)
    if #address == 4 or sub(address, 1, 12) == IPV4_IN_IPV6 then
        return sub(address, -4)
    end
    local whole, rest = math.floor(bits / 8), 2 ^ (8 - bits % 8)
    local last = byte(address, whole + 1) or 0
    return "6" .. sub(address, 1, whole) .. char(last - last % rest)
end

--- Say whose counter a request goes to. One without the claim goes to its consumer, and one without
-- a consumer to its address, so leaving something out never avoids a limit.
-- @treturn string
-- @treturn string "addresses" or "identities"
local function client_of(limit, r, known)
    if known and limit.by ~= "address" then
        local value = limit.read and limit.read(known)
        if value then
            return "c" .. value, "identities"
        elseif known.sub then
            return "s" .. tostring(known.iss) .. "\n" .. tostring(known.sub), "identities"
        end
    end
    return "a" .. network(r.get("binary_remote_addr"), limit.ipv6Prefix), "addresses"
end

local function explain(limit, r)
    r:note("policy " .. limit.policy .. ": " .. limit.requests .. " requests per " .. limit.per
        .. " for each " .. (limit.by == "sub" and "consumer" or limit.by)
        .. (limit.holds and " that has certain claims" or "")
        .. (limit.group and ", on all hosts together" or ""))
end

--- Keep what the RateLimit headers will say: the limit with the fewest requests left.
local function remember(r, limit, left, seconds)
    local least = r.limits_left
    if not least or left < least or left == least and seconds > r.limits_reset then
        r.limits_most, r.limits_left, r.limits_reset = limit.requests, left, seconds
    end
end

function _M.new(pdk)
    local ngx, rates, quotas = ngx, rate.new(pdk), quota.new(pdk)

    --- Count a request in the limits from the nth on, or, if one refuses it, in none of them.
    -- @treturn number|nil the seconds to wait, if it is refused
    local function count(limits, n, r)
        local limit = limits[n]
        if not limit then
            return nil
        end
        local known = limit.identified and r:claims_of(limit)
        if r:exempt(limit) or limit.holds and not r.explaining and not limit.holds(known) then
            return count(limits, n + 1, r)
        elseif r.explaining then
            explain(limit, r)
            return count(limits, n + 1, r)
        end
        local client, of = client_of(limit, r, known)
        local key = ngx.md5_bin(limit.counters .. client)
        local left, seconds = limit.counter.take(limit, key, of)
        if not left then
            limit.refused()
            r.limits_most, r.limits_left, r.limits_reset = limit.requests, 0, max(1, seconds)
            return r.limits_reset
        end
        local wait = count(limits, n + 1, r)
        if wait then
            limit.counter.give_back(limit, key, of)
        else
            remember(r, limit, left, seconds)
        end
        return wait
    end

    local function apply(limits, r)
        local wait = count(limits, 1, r)
        return wait and r:answer(TOO_MANY_REQUESTS, "rate-limited", wait)
    end

    local hooks = {}

    function hooks.build(conf, route)
        conf.by_address, conf.by_identity = {}, {}
        for _, limit in ipairs(conf.list) do
            limit.counter = rate.SECONDS[limit.per] and rates or quotas
            limit.namespace = limit.policy:match("^[^/]*")
            limit.store = pdk.store("rates", limit.namespace)
            limit.refused = pdk.counter("limited_total", limit.by, limit.per, limit.policy)
            limit.holds = limit.claims and claims.matcher(limit.claims, route)
            if limit.by ~= "address" and limit.by ~= "sub" then
                limit.read = claims.reader(limit.by, route)
            end
            limit.identified = limit.holds or limit.by ~= "address"
            -- Rates first: a flood then does not reach the files.
            local list = limit.identified and conf.by_identity or conf.by_address
            table.insert(list, limit.counter == rates and 1 or #list + 1, limit)
        end
    end

    function hooks.limit(conf, r)
        return apply(conf.by_address, r)
    end

    function hooks.access(conf, r)
        return apply(conf.by_identity, r)
    end

    function hooks.header(_, r)
        if r.limits_left then
            local header = ngx.header
            header["RateLimit-Limit"] = r.limits_most
            header["RateLimit-Remaining"] = r.limits_left
            header["RateLimit-Reset"] = r.limits_reset
        end
    end

    return hooks
end

return _M

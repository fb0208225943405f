--- Checks the address lists and the limits of a model.Program.
local by_address = require("headgate.filter.snippet.variables").by_address
local claims = require "headgate.filter.snippet.claims"
local rate = require "headgate.pdk.rate"

local concat, max, min = table.concat, math.max, math.min

local _M = {}

local NONE = {}
local FORBIDDEN, UNAVAILABLE = 403, 503
-- Four for the paths, and four for a location.
local COUNTERS = 8
local LONGEST_WAIT = 60

--- The list of limit_except, if that applies to the request.
function _M.for_method(r, scope)
    return scope.methods and not scope.methods[r.get("request_method")]
        and scope.otherMethods or nil
end

--- @treturn boolean|nil true if the list denies the client, who then got 403
function _M.refused(r, list)
    if list and by_address(r, list) == "deny" then
        r:note("a rule denies client " .. r.get("remote_addr"))
        return r:answer(FORBIDDEN, "ip-denied")
    end
end

--- The hook access. With "satisfy any", the list of the paths only decides who need not sign in.
function _M.check(conf, r)
    for _, list in ipairs(r.snippet.lists) do
        if _M.refused(r, list) then
            return true
        end
    end
    local paths, auth = conf.program.paths, r.route.steps.auth
    local list = _M.for_method(r, paths) or paths.access
    if list and auth and auth.any then
        r.address_allowed = by_address(r, list) == "allow"
        return false
    end
    return _M.refused(r, list)
end

--- @treturn function the hook limit
-- @treturn function the hook log
function _M.limits(pdk)
    local ngx = ngx
    local counters = {}
    for i = 1, COUNTERS do
        counters[i] = pdk.in_flight("in flight by rule " .. i)
    end

    --- nil if the request is not counted, or already was in this zone.
    local function key_of(r, limit, seen)
        local value = not seen[limit.zone] and limit.key(r) or ""
        if value == "" and r.snippet.claimed and not seen[limit.zone] then
            value = claims.call(r, limit.key)
        end
        seen[limit.zone] = true
        local pace = limit.seconds and limit.requests / limit.seconds or 0
        return value ~= "" and ngx.md5(concat({ r.route.made_by[2], limit.zone, pace, value }, " "))
    end

    --- @treturn number|nil seconds to wait; nil if the request is over the limit
    local function take(r, key, limit)
        local most = limit.undelayed + LONGEST_WAIT * limit.requests / limit.seconds
        limit.bucket = limit.bucket
            or rate.bucket(limit.requests, limit.seconds, min(limit.burst, most))
        limit.store = limit.store or pdk.store("rates", r.route.made_by[2])
        local fits, ahead = rate.take(limit.store, key, limit.bucket, pdk.now())
        return fits and (ahead - limit.undelayed) * limit.seconds / limit.requests or nil
    end

    local function refused(r, scope, seen)
        local s, wait = r.snippet, 0
        for _, limit in ipairs(scope.rates or NONE) do
            local key = key_of(r, limit, seen)
            local seconds = not key and 0 or take(r, key, limit)
            if not seconds then
                return r:answer(scope.rateStatus or UNAVAILABLE, "rate-limited")
            end
            wait = max(wait, seconds)
        end
        if wait >= 0.001 then
            ngx.sleep(wait)
            r:refresh()
        end
        for _, limit in ipairs(scope.inFlight or NONE) do
            local key = key_of(r, limit, seen)
            s.counted = (s.counted or 0) + 1
            limit.store = limit.store or pdk.store("requests", r.route.made_by[2])
            if key and not counters[s.counted]:enter(limit.store, key, limit.requests) then
                return r:answer(scope.inFlightStatus or UNAVAILABLE, "connection-limited")
            end
        end
    end

    local function limit(conf, r)
        local scope = r.snippet.scope
        if (scope.rates or scope.inFlight) and not r.explaining then
            local seen = {}
            return refused(r, scope, seen) or refused(r, conf.program.paths, seen)
        end
    end

    local function log(_, r)
        for i = 1, r.snippet and r.snippet.counted or 0 do
            counters[i]:leave()
        end
    end

    return limit, log
end

return _M

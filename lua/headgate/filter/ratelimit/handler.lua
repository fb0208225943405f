--- Limits what one client address may ask for: requests in a period, requests in flight, and the
-- speed of each response (model.ClientLimits).
local admits = require("headgate.http.address_list").admits
local in_flight = require "headgate.pdk.in_flight"
local rate = require "headgate.pdk.rate"

local _M = {}

--- Keys stay below 52 bytes, so all entries of the dict have one size and any can replace another.
-- A changed rate starts with empty buckets.
local function bucket_of(conf, requests, seconds)
    if not requests then
        return nil
    end
    local bucket = rate.bucket(requests, seconds, requests * (conf.burst or 0))
    bucket.prefix = conf.zone .. requests .. "/" .. seconds .. " "
    return bucket
end

local function build(conf)
    conf.second = bucket_of(conf, conf.perSecond, 1)
    conf.minute = bucket_of(conf, conf.perMinute, 60)
end

local function explain(conf, r)
    local function note(limit, what)
        if limit then
            r:note("this client may have " .. limit .. " requests " .. what)
        end
    end
    note(conf.perSecond, "per second (limit-rps)")
    note(conf.perMinute, "per minute (limit-rpm)")
    note(conf.inFlight, "in flight (limit-connections)")
end

function _M.new(env)
    local ngx, get, dict = env.ngx, env.get, env.ngx.shared.headgate_limits
    local running = in_flight.new({
        dict = dict, counters = env.counters, place = env.place, now = env.now,
    })

    --- A request that one bucket refuses does not count in the other.
    local function within_rates(conf, client)
        local second, minute, now = conf.second, conf.minute, env.now()
        if second and not rate.take(dict, second.prefix .. client, second, now) then
            return false
        end
        if minute and not rate.take(dict, minute.prefix .. client, minute, now) then
            if second then
                rate.give_back(dict, second.prefix .. client, second)
            end
            return false
        end
        return true
    end

    local function limit(conf, r)
        if conf.bytesPerSecond and not r.explaining then
            ngx.var.limit_rate = conf.bytesPerSecond
            ngx.var.headgate_rate_after = conf.afterBytes or 0
        end
        local client = get("binary_remote_addr")
        local exempt = conf.exempt and env.clients:get(conf.exempt, r.stamp)
        if exempt and admits(exempt, client) then
            return false
        end
        if r.explaining then
            return explain(conf, r)
        end
        if not within_rates(conf, client) then
            return r:answer(conf.rateStatus or 503)
        end
        if conf.inFlight and not running:enter(conf.zone .. " " .. client, conf.inFlight) then
            return r:answer(conf.inFlightStatus or 503)
        end
    end

    return { build = build, limit = limit, log = function() running:leave() end }
end

return _M

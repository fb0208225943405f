--- The object pdk, which new() of each filter gets. docs/internals/pdk.md describes it.
local client = require "headgate.upstream.client"
local covers = require("headgate.telemetry.tracing").covers
local filter_counters = require "headgate.telemetry.filter_counters"
local forwarding = require "headgate.http.forwarding"
local hmac = require "headgate.ffi.hmac"
local in_flight = require "headgate.pdk.in_flight"
local random = require "headgate.ffi.random"

local _M = {}

--- Make the keyed hash of this proxy. The key outlives reloads, as the caches of filters do.
local function new_signer(ngx)
    local meta, fresh = ngx.shared.headgate_meta, random.bytes(32)
    meta:safe_add("auth key", fresh)
    return hmac.new(meta:get("auth key") or fresh, ngx.hmac_sha1)
end

--- @tparam table o ngx, get, now, random, config, state, counters, handover, group, builtin
function _M.new(o)
    local ngx, config = o.ngx, o.config
    local pdk = {
        get = o.get, now = o.now, random = o.random, sign = new_signer(ngx), builtin = o.builtin,
        call = client.new({ tcp = ngx.socket.tcp, now = o.now, socket = config.calls_socket }),
        odd_headers = config.odd_headers, trusts_headers = config.trusts_headers, group = o.group,
    }

    pdk.reserved = forwarding.reserved(config.forwarding or {})

    function pdk.setting(build)
        return o.state:kind("setting", build)
    end

    function pdk.in_flight(name)
        return in_flight.new({
            dict = ngx.shared.headgate_limits, counters = o.counters, place = o.handover.place,
            now = o.now, name = name,
        })
    end

    function pdk.counter(name, ...)
        return filter_counters.new(ngx.shared.headgate_metrics, name, ...)
    end

    function pdk.traces(route)
        return config.tracing and covers(config.tracing, route)
    end

    return pdk
end

return _M

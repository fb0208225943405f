--- The object pdk, which new() of each filter gets. docs/internals/pdk.md describes it.
local client = require "headgate.upstream.client"
local covers = require("headgate.telemetry.tracing").covers
local filter_counters = require "headgate.telemetry.filter_counters"
local forwarding = require "headgate.http.forwarding"
local hmac = require "headgate.ffi.hmac"
local in_flight = require "headgate.pdk.in_flight"
local random = require "headgate.ffi.random"
local request = require "headgate.pdk.request"
local store = require "headgate.shared.store"
local verdicts = require "headgate.telemetry.verdicts"

local _M = {}

--- Make the keyed hash of this proxy. The key outlives reloads, as the caches of filters do.
local function new_signer(ngx)
    local meta, fresh = ngx.shared.headgate_meta, random.bytes(32)
    meta:safe_add("auth key", fresh)
    return hmac.new(meta:get("auth key") or fresh, ngx.hmac_sha1)
end

--- Make the stores behind pdk.store.
-- @tparam table counters see shared/counters.lua
function _M.new_stores(ngx, counters)
    local shared = ngx.shared
    return store.new({
        entries = shared.headgate_store, index = shared.headgate_store_index,
        previous = shared.headgate_limits, hash = new_signer(ngx), wall_clock = ngx.now,
        lost_workers = function() return counters:losses() end,
        overflow_counter = function(kind, namespace)
            return filter_counters.new(shared.headgate_metrics, "store_overflows_total", kind,
                namespace)
        end,
    })
end

--- @tparam table o ngx, get, now, random, config, state, counters, handover, group, builtin,
--   later, defer, stores, upstreams, report and, in specs, send, which replaces the HTTP client
function _M.new(o)
    local ngx, config = o.ngx, o.config
    local pdk = {
        get = o.get, now = o.now, random = o.random, sign = new_signer(ngx), builtin = o.builtin,
        trusts_headers = config.trusts_headers, group = o.group,
        max_header_bytes = config.max_header_bytes, later = o.later, defer = o.defer,
    }

    pdk.reserved = forwarding.reserved(config.forwarding or {})

    local send = o.send
        or client.new({ tcp = ngx.socket.tcp, now = o.now, socket = config.calls_socket })

    function pdk.call(upstream, call)
        if not call.permitted then
            return nil, "the call has no permit; see r:permit in docs/internals/pdk.md"
        end
        return send(upstream, call)
    end

    local background_mt = request.background_metatable(o)

    function pdk.background()
        return setmetatable({ stamp = o.state:stamp() }, background_mt)
    end

    function pdk.report_tasks(failures)
        o.report.failing_tasks = failures
    end

    function pdk.setting(build)
        return o.state:kind("setting", build)
    end

    function pdk.store(kind, owner)
        return o.stores:open(kind, owner)
    end

    function pdk.in_flight(name)
        return in_flight.new({
            counters = o.counters, place = o.handover.place, now = o.now, name = name,
        })
    end

    function pdk.counter(name, ...)
        return filter_counters.new(ngx.shared.headgate_metrics, name, ...)
    end

    pdk.verdicts = verdicts.new({
        ngx = ngx, now = o.now, counter = pdk.counter, has_access_log = config.access_log,
    })

    function pdk.traces(route)
        return config.tracing and covers(config.tracing, route)
    end

    return pdk
end

return _M

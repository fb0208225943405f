--- Builds `pdk` (plugin development kit), the API object that each filter receives in new().
local http_client = require "headgate.upstream.client"
local is_route_traced = require("headgate.telemetry.tracing").is_route_traced
local filter_counters = require "headgate.telemetry.filter_counters"
local forwarding = require "headgate.http.forwarding"
local hmac = require "headgate.ffi.hmac"
local in_flight = require "headgate.pdk.in_flight"
local request = require "headgate.pdk.request"
local store = require "headgate.shared.store"
local verdicts = require "headgate.telemetry.verdicts"

local _M = {}

--- Create an HMAC function whose key all workers share. The key survives reloads, because filters use the results as shared cache keys.
local function new_signer(ngx)
    return hmac.with_shared_key(ngx.shared.headgate_meta, "auth key", ngx.hmac_sha1)
end

function _M.new_stores(ngx, counters)
    local shared = ngx.shared
    return store.new({
        entries = shared.headgate_store, index = shared.headgate_store_index,
        hash = new_signer(ngx), wall_clock = ngx.now,
        -- Some stores count active requests. A worker that crashes never subtracts its requests, so the counts would stay too high.
        -- The result of lost_workers() changes after each crash, and those stores then start from zero.
        lost_workers = function() return counters:losses() end,
        overflow_counter = function(kind, namespace)
            return filter_counters.new(shared.headgate_metrics, "store_overflows_total", kind,
                namespace)
        end,
    })
end

--- Create the `pdk` object.
function _M.new(deps)
    local ngx, config = deps.ngx, deps.config
    local pdk = {
        get = deps.get, now = deps.now, random = deps.random, sign = new_signer(ngx), builtin = deps.builtin,
        trusts_headers = config.trusts_headers, -- whether trusted proxies are configured
        group = deps.group,
        max_header_bytes = config.max_header_bytes, later = deps.later, defer = deps.defer,
    }

    -- function(name) reports whether a header name is reserved for the gateway, such as x-forwarded-for.
    pdk.reserved = forwarding.reserved(config.forwarding or {})

    -- The HTTP client cannot speak HTTP/2 or verify a custom CA itself. It sends such requests through an internal nginx server, which
    -- listens on config.calls_socket.
    local send = deps.send
        or http_client.new({ tcp = ngx.socket.tcp, now = deps.now, socket = config.calls_socket })

    -- Send an HTTP request to an upstream, such as an authentication server. A careless filter could use this to forward a client's request
    -- before access control has run. So the filter must first declare the purpose of the call on the client's request `r`:
    --   r:permit(outgoing_request, "check") -- sets outgoing_request.permitted
    --   local response, err = pdk.call(upstream, outgoing_request)
    function pdk.call(upstream, outgoing_request)
        if not outgoing_request.permitted then
            return nil, "the call has no permit; see r:permit in docs/design/filters.md"
        end
        return send(upstream, outgoing_request)
    end

    local background_mt = request.background_metatable(deps)

    -- Return a substitute for the request object `r`, for use in timers. Like a real request, it has the field `stamp`, which identifies
    -- the current version of the configuration.
    function pdk.background()
        return setmetatable({ stamp = deps.state:stamp() }, background_mt)
    end

    -- Set the failing plugin tasks that `headgate status` shows.
    function pdk.report_tasks(failures)
        deps.report.failing_tasks = failures
    end

    -- Return a cache for data that many routes share, such as a list of API keys. The daemon pushes such data once, as a named JSON object
    -- of the kind "setting". A filter uses the cache like this:
    --   local cache = pdk.setting(build)
    --   local keys = cache:get(name, r.stamp) -- the result of build(decoded object)
    function pdk.setting(build)
        return deps.state:kind("setting", build)
    end

    -- Return a key-value store that all workers share. For example, pdk.store("rates", "shop") holds the rate limit counts of the namespace
    -- shop.
    function pdk.store(kind, namespace)
        return deps.stores:open(kind, namespace)
    end

    -- Create a limiter of concurrent requests.
    function pdk.in_flight(name)
        return in_flight.new({
            counters = deps.counters, now = deps.now, name = name,
            place = deps.handover.place,
        })
    end

    -- Return a function that increments a metric. The further arguments are its label values.
    function pdk.counter(name, ...)
        return filter_counters.new(ngx.shared.headgate_metrics, name, ...)
    end

    -- Records why an access check has rejected a request, in the metrics and the access log.
    pdk.verdicts = verdicts.new({
        ngx = ngx, now = deps.now, counter = pdk.counter, has_access_log = config.access_log,
    })

    -- Report whether tracing is enabled for a route.
    function pdk.traces(route)
        return config.tracing and is_route_traced(config.tracing, route)
    end

    return pdk
end

return _M

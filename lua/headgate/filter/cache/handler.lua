--- Answers from nginx's response cache (cache.Filter). nginx looks an entry up after all filters
-- have run, so every check applies to every hit.
local age_of = require("headgate.filter.cache.freshness").age
local ffi = require "ffi"
local headers = require "headgate.pdk.headers"
local key = require "headgate.filter.cache.key"
local location = require "headgate.filter.cache.location"
local store = require "headgate.filter.cache.store"
local zones = require "headgate.filter.cache.zones"

local _M = {}

local BAD_GATEWAY, UNAVAILABLE, FIRST_ERROR = 502, 503, 400
-- The values of $upstream_cache_status, and whether the backend was spared or has failed.
local FROM_CACHE = {
    HIT = true, STALE = true, UPDATING = true,
    MISS = false, EXPIRED = false, REVALIDATED = false, BYPASS = false,
}
local SAFE = { GET = true, HEAD = true, OPTIONS = true, TRACE = true }
local POINTING_HEADERS = { "Location", "Content-Location" }

local packed = ffi.new("uint32_t[1]")

--- The key of a URL in the dict. To write the hash in digits would cost more than the lookup.
local function name_of(namespace, hash)
    packed[0] = hash
    return ffi.string(packed, ffi.sizeof(packed)) .. namespace
end

--- The headers of a request with its withheld credentials, by which a check may tell users apart.
local function sent_headers(r)
    local all = headers.all(r)
    if r.withheld then
        for name, value in pairs(r.withheld) do
            all[name] = value
        end
    end
    return all
end

--- Make a function that adds up the counts of counters for a second, so that hits need not take the
-- lock of the metrics.
local function new_batch(later)
    local pending, scheduled = {}, false
    local function flush()
        local counts = pending
        pending, scheduled = {}, false
        for counter, n in pairs(counts) do
            counter(n)
        end
    end
    return function(counter)
        pending[counter] = (pending[counter] or 0) + 1
        scheduled = scheduled or later(1, flush) or flush()
    end
end

function _M.new(pdk)
    local ngx, get, cache, dict = ngx, pdk.get, pdk.builtin.cache, ngx.shared.headgate_cache
    if not cache then -- nginx.conf has no cache, and so no profile for a route with one
        return {}
    end
    local keys = key.new(pdk, cache.crc32)
    local shares = zones.new({ dict = dict, now = pdk.now, crc32 = cache.crc32 })
    local entries = store.new({ ngx = ngx, get = get, now = pdk.now, dict = dict, cache = cache })
    local hooks, count = {}, new_batch(pdk.later)

    local function updated(c)
        local result = get("upstream_cache_status")
        if FROM_CACHE[result] == false then
            entries.answered(c, result)
        end
    end

    function hooks.build(pushed, route)
        local conf = { namespace = route.made_by[2], count = {}, updated = updated }
        for name, value in pairs(pushed) do
            conf[name] = value
        end
        for result in pairs(FROM_CACHE) do
            conf.count[result] = pdk.counter("cache_requests_total", conf.policy, result)
        end
        key.prepare(conf, route, ngx.sha1_bin)
        return conf
    end

    function hooks.arrived(conf, r)
        r.cache = { -- with all fields of a hit, so that it never grows
            conf = conf, before = conf.compares and sent_headers(r), replaced = false,
            url = false, variant = false, only = false, id = false, withheld = false,
        }
    end

    --- @treturn boolean true if nginx is to look the request up
    local function look_up(conf, r, c)
        local method, hash = get("request_method"), keys.locate(r)
        c.url, c.only = name_of(conf.namespace, hash), r.cache_only
        if method ~= "GET" and method ~= "HEAD" then
            c.unsafe = not SAFE[method]
            return false
        end
        -- What another route has made of the request is unknown here.
        local variant = r.body_length() == 0 and not r.restarted and cache.works()
            and keys.complete(conf, r, cache.backend(), c.before)
        if not variant then
            return false
        end
        c.variant, c.replaced = variant == "" and c.url or variant, r.intercepts
        local admitted, generation = entries.admits(c)
        if admitted then
            cache.begin(c, shares:of(conf.namespace, hash), keys.finish(generation))
        end
        return admitted
    end

    function hooks.ready(conf, r)
        if r.explaining then
            return r:note("answers to GET and HEAD may come from the cache (policy " .. conf.policy
                .. "), unless the request has cookies, credentials or a signature that no "
                .. "check has verified")
        elseif not look_up(conf, r, r.cache) then
            ngx.var.hg_cache = "off" -- a snippet may have brought the request from another route
            return r.cache_only and r:answer(UNAVAILABLE, r.no_backend_reason, r.retry_after)
        end
    end

    function hooks.error(_, r)
        if r.cache then
            cache.resume(r.cache)
        end
    end

    --- Invalidate the URL of a successful write, and the URLs that its response points to.
    local function invalidate_written(conf, r)
        entries.invalidate(r.cache.url)
        r:after_filters(function() -- another filter may still rewrite the headers
            for _, name in ipairs(POINTING_HEADERS) do
                local reference = ngx.header[name]
                local target = type(reference) == "string"
                    and location.resolve(reference, get("headgate_host") or "", get("request_uri"))
                if target then
                    entries.invalidate(name_of(conf.namespace, keys.hash_of(r, target)))
                end
            end
        end)
    end

    --- Handle the response of a backend. nginx needs buffering to store it. Any other response is
    -- passed on as it would be without a cache, so that streams are not held back.
    local function from_backend(conf, r, result)
        local c, stored = r.cache, false
        if c.variant and (result or not c.id) then
            stored = entries.answered(c, result)
        elseif c.unsafe and ngx.status < FIRST_ERROR then
            invalidate_written(conf, r)
        end
        if not stored and not conf.buffered and result ~= "REVALIDATED" and cache.works() then
            cache.stream()
        end
    end

    function hooks.received(conf, r)
        local c = r.cache
        local result = c.id and get("upstream_cache_status") or nil
        cache.resume(c)
        if FROM_CACHE[result] then
            cache.restore_status(c)
            local stored_for = math.max(0, ngx.time() - cache.stored_at())
            ngx.header["Age"] = stored_for + age_of(get("upstream_http_age"))
        elseif c.only then
            if result and ngx.status == BAD_GATEWAY then -- TLS to the server that says 503 failed
                ngx.status = UNAVAILABLE
                r:set_reason(r.no_backend_reason)
            end
            ngx.header["Retry-After"] = r.retry_after
        else
            from_backend(conf, r, result)
        end
        result = result or c.id and "MISS" or "BYPASS"
        ngx.header["X-Cache-Status"] = result
        count(conf.count[result])
    end

    function hooks.log(_, r)
        if r.cache and r.cache.id then
            cache.finish(r.cache)
        end
    end

    return hooks
end

return _M

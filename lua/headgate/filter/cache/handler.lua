--- The response cache filter (cache.Filter in Go). It computes the cache key and drives nginx's proxy_cache. nginx looks the key up
-- after all filters have run, so access control also applies to cache hits.
--
-- `nginx_cache` below is the gateway's wrapper around proxy_cache. nginx does not tell Lua whether a lookup has missed, so the wrapper
-- finds that out through the load balancer, which nginx runs only after a miss. To that end, nginx_cache.begin hides the upstream's ID in
-- r.cache.upstream_id until nginx_cache.resume.
local age_of = require("headgate.filter.cache.freshness").age
local ffi = require "ffi"
local headers = require "headgate.pdk.headers"
local cache_key = require "headgate.filter.cache.key"
local location = require "headgate.filter.cache.location"
local peek = require "headgate.filter.cache.peek"
local store = require "headgate.filter.cache.store"
local zones = require "headgate.filter.cache.zones"

local _M = {}

local BAD_GATEWAY, UNAVAILABLE, FIRST_ERROR = 502, 503, 400
-- Seconds. A request gets this only if its entry is evicted just after it was found.
local BUSY_RETRY_AFTER = 1
-- This table has an entry for each value of $upstream_cache_status. The entry is true if nginx serves a cached response without waiting
-- for the backend, and false if the backend has responded.
local IS_SERVED_FROM_CACHE = {
    HIT = true, STALE = true, UPDATING = true,
    MISS = false, EXPIRED = false, REVALIDATED = false, BYPASS = false,
}
local SAFE_METHODS = { GET = true, HEAD = true, OPTIONS = true, TRACE = true }
local LOCATION_HEADERS = { "Location", "Content-Location" }

local packed = ffi.new("uint32_t[1]")

--- The URL's hash is packed as 4 bytes, because formatting it as text would cost more than reading the dict.
local function url_id(namespace, hash)
    packed[0] = hash
    return ffi.string(packed, ffi.sizeof(packed)) .. namespace
end

--- Return the headers that the client has sent. That includes r.withheld, the credentials that were removed from the request to hide them
-- from the backend, because they may identify the user.
local function client_headers(r)
    local all = headers.all(r)
    if r.withheld then
        for name, value in pairs(r.withheld) do
            all[name] = value
        end
    end
    return all
end

--- Increments are batched for a second, so cache hits need not take the metrics lock.
local function new_batched_counter(later)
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
        if not scheduled then
            scheduled = later(1, flush)
            if not scheduled then
                flush()
            end
        end
    end
end

--- Return the generation of the URLs that were never invalidated. The cache's files outlast the dict that has their invalidations, so each
-- new dict gets its own first generation, which makes all older files unreachable.
local function first_generation_of(dict, sign)
    local fresh = ngx.encode_base64(sign("cache " .. ngx.now()):sub(1, 6)) -- each nginx signs with its own random key
    dict:add("id", fresh) -- shorter than the key of any URL
    return dict:get("id") or fresh
end

function _M.new(pdk)
    local ngx, get = ngx, pdk.get
    local dict = ngx.shared.headgate_cache
    local nginx_cache = pdk.builtin.cache
    if not nginx_cache then -- the cache is disabled in nginx.conf, so no route can use this filter
        return {}
    end
    local key_builder = cache_key.new(pdk, nginx_cache.crc32)
    local zone_map = zones.new({ dict = dict, now = pdk.now, crc32 = nginx_cache.crc32 })
    local response_store = store.new({ ngx = ngx, get = get, now = pdk.now, dict = dict, cache = nginx_cache })
    local first_generation = first_generation_of(dict, pdk.sign)
    local increment_batched = new_batched_counter(pdk.later)
    local refreshers = {} -- the keys of the stale entries that a request of this worker will refresh, once it has left a queue
    local hooks = {}

    local function on_background_update(cache_state)
        local cache_status = get("upstream_cache_status")
        if IS_SERVED_FROM_CACHE[cache_status] == false then -- only false means that the backend has responded; nil means no cache status
            response_store.on_response(cache_state, cache_status, true)
        end
    end

    function hooks.build(settings, route)
        local conf = { namespace = route.made_by[2], counters_by_status = {}, on_background_update = on_background_update }
        for name, value in pairs(settings) do
            conf[name] = value
        end
        for cache_status in pairs(IS_SERVED_FROM_CACHE) do
            conf.counters_by_status[cache_status] = pdk.counter("cache_requests_total", conf.policy, cache_status)
        end
        cache_key.prepare(conf, route, ngx.sha1_bin)
        return conf
    end

    -- Create the request's cache state. The fields that are false here are filled in later. Creating them in advance means that the table
    -- is never resized on a cache hit.
    function hooks.arrived(conf, r)
        r.cache = {
            conf = conf,
            -- If filters may change the headers, save those that the client has sent. The key builder compares them with the final headers,
            -- and adds the differences to the key, such as an X-User that a filter has set.
            original_headers = conf.filters_may_change_request and client_headers(r),
            url = false, variant = false, cache_only = false, error_page_statuses = false,
            upstream_id = false, upstream_is_hidden = false,
        }
    end

    --- @treturn string|false the zone; false if the request bypasses the cache
    -- @return the key, which is valid until the request yields
    local function find_entry(conf, r, cache_state)
        local hash = key_builder.begin_with_url(r)
        cache_state.url = url_id(conf.namespace, hash)
        cache_state.cache_only = r.cache_only
        local method = get("request_method")
        if method ~= "GET" and method ~= "HEAD" then
            cache_state.is_write = not SAFE_METHODS[method]
            return false
        end
        -- A request with a body bypasses the cache. So does a request that another route has rewritten and passed to this route
        -- (r.restarted), because the key would not reflect the changes made by that route's filters.
        if r.body_length() ~= 0 or r.restarted or not nginx_cache.works() then
            return false
        end
        local variant = key_builder.add_route_and_variant(conf, r, nginx_cache.backend(), cache_state.original_headers)
        if not variant then
            return false
        end
        -- One URL can have several cached responses (variants), for example one per user. `variant` is a hash that tells them apart.
        -- It is "" if the response depends only on the URL and the route. In that case, the URL's ID serves as the variant's ID.
        cache_state.variant = variant == "" and cache_state.url or variant
        cache_state.error_page_statuses = r.intercepts
        -- After a response that could not be stored, the requests for that variant bypass the cache for a while.
        local use_cache, generation = response_store.may_use_cache(cache_state)
        if not use_cache then
            return false
        end
        return zone_map:of(conf.namespace, hash), key_builder.finish(generation or first_generation)
    end

    local function begin_refresh(key)
        refreshers[key] = true
        return nginx_cache.defer(function() refreshers[key] = nil end)
    end

    --- Let a request wait for its full Service, unless the cache can respond. Of the requests for a stale entry, one waits, so that the
    -- entry is refreshed, and the others get it at once.
    -- @return the same as find_entry()
    local function wait_unless_cached(conf, r, zone, key)
        key = zone and tostring(key)
        local state = zone and peek.state_of(ngx, nginx_cache.peek_socket, zone, key)
        if state == "fresh" or state == "stale" and refreshers[key] then
            r:lack_backend("backend-busy", BUSY_RETRY_AFTER)
            r.cache.cache_only = true
            return zone, key
        end
        local end_refresh = state and begin_refresh(key)
        r:await_admission()
        if end_refresh then
            end_refresh()
        end
        return find_entry(conf, r, r.cache) -- The URL may have been invalidated meanwhile, or have turned out to be uncacheable.
    end

    function hooks.ready(conf, r)
        if r.explaining then
            return r:note("answers to GET and HEAD may come from the cache (policy " .. conf.policy
                .. "), unless the request has cookies, credentials or a signature that no "
                .. "check has verified")
        end
        local zone, key = find_entry(conf, r, r.cache)
        if r.awaited_upstream then
            zone, key = wait_unless_cached(conf, r, zone, key)
        end
        if zone then
            nginx_cache.begin(r.cache, zone, key)
        else
            -- Turn proxy_cache off explicitly. If the request has been rewritten to this route, its previous route may have turned it on.
            ngx.var.hg_cache = "off"
            return r.cache_only and r:answer(UNAVAILABLE, r.no_backend_reason, r.retry_after)
        end
    end

    function hooks.error(_, r)
        if r.cache then
            nginx_cache.resume(r.cache)
        end
    end

    local function invalidate_written(conf, r)
        response_store.invalidate(r.cache.url)
        r:after_filters(function() -- another filter may still rewrite the headers
            for _, name in ipairs(LOCATION_HEADERS) do
                local reference = ngx.header[name]
                local target = type(reference) == "string"
                    and location.resolve(reference, get("headgate_host") or "", get("request_uri"))
                if target then
                    response_store.invalidate(url_id(conf.namespace, key_builder.hash_of(r, target)))
                end
            end
        end)
    end

    --- nginx must buffer a response in order to store it. Any other response is passed on as it would be without a cache, so that streams
    -- are not held back.
    local function handle_backend_response(conf, r, cache_status)
        local cache_state = r.cache
        local stored = false
        -- Pass the response of a cacheable request to response_store in two cases:
        --   - nginx has looked the key up, and reports a cache status. The response may then be stored.
        --   - The request has bypassed the cache, because an earlier response could not be stored. If this response is storable,
        --     response_store ends the bypass, so that the next request uses the cache again.
        local is_cacheable_request = cache_state.variant
        local bypassed_cache = not cache_state.upstream_id
        if is_cacheable_request and (cache_status or bypassed_cache) then
            stored = response_store.on_response(cache_state, cache_status)
        elseif cache_state.is_write and ngx.status < FIRST_ERROR then
            invalidate_written(conf, r)
        end
        -- Turn buffering off, unless the route asks for it (conf.buffered), or the response is being stored. It also stays on after
        -- REVALIDATED, when the backend has sent 304 and nginx reads the body from the cache.
        local needs_buffering = stored or conf.buffered or cache_status == "REVALIDATED"
        if not needs_buffering and nginx_cache.works() then
            nginx_cache.stream()
        end
    end

    function hooks.received(conf, r)
        local cache_state = r.cache
        local was_looked_up = cache_state.upstream_id
        local cache_status = was_looked_up and get("upstream_cache_status") or nil
        nginx_cache.resume(cache_state) -- restores the upstream's ID, which is still hidden after a hit
        if IS_SERVED_FROM_CACHE[cache_status] then
            -- A slow client must not keep a pod idle. A stale response keeps its place, for the update in the background.
            if r.has_slot and cache_status ~= "STALE" then
                nginx_cache.release_slot(cache_state)
            end
            nginx_cache.restore_status(cache_state) -- if a stale entry has replaced a 5xx, put that status back into $upstream_status
            local stored_for = math.max(0, ngx.time() - nginx_cache.stored_at())
            ngx.header["Age"] = stored_for + age_of(get("upstream_http_age"))
        elseif cache_state.cache_only then
            -- The cache has missed, and no backend is available. nginx still needs a server to connect to, so the balancer gives it a dummy
            -- server that responds with 503. If the route expects TLS, the handshake with that server can fail, and nginx reports 502.
            -- Change that to 503 too.
            if cache_status and ngx.status == BAD_GATEWAY then
                ngx.status = UNAVAILABLE
            end
            if cache_status then
                r:set_reason(r.no_backend_reason)
            end
            ngx.header["Retry-After"] = r.retry_after
        else
            handle_backend_response(conf, r, cache_status)
        end
        if not cache_status then
            cache_status = was_looked_up and "MISS" or "BYPASS"
        end
        ngx.header["X-Cache-Status"] = cache_status
        increment_batched(conf.counters_by_status[cache_status])
    end

    function hooks.log(_, r)
        if r.cache and r.cache.upstream_id then
            nginx_cache.finish(r.cache)
        end
    end

    return hooks
end

return _M

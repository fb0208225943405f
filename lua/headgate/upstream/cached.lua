--- Connects the `cache` filter to nginx's response cache and to the load balancer.
--
-- nginx does not tell Lua when a cache lookup has missed. It just runs the balancer. But this module must act at that moment. For example,
-- if no backend is available, a request may be served only from the cache, and must not be proxied after a miss. To get called on a miss,
-- the module hides the request's upstream from the balancer, which then calls claim(). On a hit, the filter calls resume() to put the
-- upstream back.
--
-- nginx can also serve a stale entry and refresh it meanwhile. This "background update" is a subrequest of the client's request, and the
-- balancer calls claim() for it too. It has no log phase, and ends before the client's request.
local cache_entry = require "headgate.ffi.cache_entry"
local ffi = require "ffi"
local layout_matches = require("headgate.ffi.layout").fits
local get_request = require("resty.core.base").get_request
local native = require "headgate.ffi.native"

local _M = {}

local NO_RESPONSE_STATUS = 0

--- @tparam table deps
--   ngx       the ngx API
--   get, set  read and write nginx variables; see variable.lua
--   handover  set_upstream(id) stores the upstream's ID, and upstream() reads it. place() returns a "request ID", which identifies the
--             current request or subrequest within this worker. See route/handover.lua.
--   peers     counts the requests in flight to each upstream, to enforce its concurrency limit; see peers.lua
--   tries     holds each request's backend policy (timeouts, retries and TLS); see policy/tries.lua
--   space     the size of the cache in bytes
--   free      function() returns how many bytes may still be written to the cache's disk
--   small_bytes  the size of the responses that may still be stored once only the disk's reserve is free
--   downloads bounds the responses of unknown length; see downloads.lua
--   peek_socket  the internal socket for filter/cache/peek.lua
-- @treturn table Its functions take `lookup`, the cache filter's state for one request. The filter sets two fields that are read here:
--   cache_only  true if the request may only be served from the cache, and must not reach a backend
--   conf        the filter's settings for the route, which include the callback on_background_update
function _M.new(deps)
    local ngx, handover, current_request_id = deps.ngx, deps.handover, deps.handover.place
    local lookups = {} -- by the ID of the client's request
    local self = {
        space = deps.space,
        small_bytes = deps.small_bytes,
        free = deps.free,
        watch = deps.downloads.watch,
        peek_socket = deps.peek_socket,
        defer = deps.peers.defer,
        stored_at = cache_entry.stored_at,
        keep = cache_entry.keep,
        stream = cache_entry.stream,
        backend = handover.upstream,
    }

    function self.works()
        return layout_matches.cache
    end

    --- The local variable avoids a tail call, which LuaJIT could not compile.
    function self.crc32(text)
        local sum = ffi.C.ngx_http_lua_ffi_crc32_long(text, #text)
        return sum
    end

    function self.begin(lookup, zone, cache_key)
        deps.set("hg_cache", zone)
        deps.set("hg_cache_key", cache_key)
        lookup.upstream_id = handover.upstream()
        lookup.upstream_is_hidden = true
        lookups[current_request_id()] = lookup
        handover.set_upstream(nil)
    end

    --- Put the upstream back into `handover`, so that the later phases count the request for it. The upstream of a cache_only request stays
    -- hidden for good, because that request never reaches a backend.
    function self.resume(lookup)
        if lookup.upstream_is_hidden and not lookup.cache_only then
            lookup.upstream_is_hidden = false
            handover.set_upstream(lookup.upstream_id)
        end
    end

    --- @treturn string|nil the upstream's ID; nil if there is no lookup, or if the request must not reach a backend
    function self.claim()
        -- owner() returns the ID of the client's request, even during a background update. It reads nginx's structs, so it may be called
        -- only if their layout matches. Otherwise no lookup is found.
        local main_request_id = layout_matches.cache and cache_entry.owner()
        local lookup = lookups[main_request_id]
        local request_id = current_request_id() -- during a background update, the ID of the subrequest
        if not lookup then
            return nil
        end
        -- If the cache has an expired entry that may be served on errors (stale-if-error), install a hook in nginx's C code.
        -- The hook discards a 5xx response of the backend, so that nginx serves the expired entry instead.
        if cache_entry.may_serve_stale_on_error(ngx.time()) then
            lookup.drops_errors = native.hooks().drop_errors(get_request())
        end
        if cache_entry.is_expired() then
            lookup.watches_revalidation = native.hooks().watch_revalidation(get_request())
        end
        if request_id == main_request_id then
            self.resume(lookup)
        else
            -- This is a background update. It shares the backend policy of the client's request.
            lookup.update_request_id = request_id
            deps.tries.share_policy(main_request_id, request_id)
        end
        if lookup.cache_only then
            return nil
        end
        return lookup.upstream_id or nil
    end

    --- Return the Cache-Control of the 304 that has revalidated the entry, or nil. Call this in the header filter.
    function self.revalidation_control(lookup)
        local text = lookup.watches_revalidation and native.hooks().revalidation_control(get_request()) or nil
        return text ~= nil and ffi.string(text) or nil
    end

    function self.restore_status(lookup)
        if lookup.drops_errors then
            local restore_dropped_status = native.hooks().dropped
            restore_dropped_status(get_request())
        end
    end

    --- Let the cache filter decide whether to store the response of a background update. A subrequest runs none of the route's filters, so
    -- the cache filter would not see that response by itself. This is called in the header filter phase for every response without
    -- filters.
    function self.header()
        local lookup = layout_matches.cache and lookups[cache_entry.owner()]
        if lookup and lookup.update_request_id == current_request_id() then
            lookup.conf.on_background_update(lookup)
        end
    end

    --- Release the request's place in its upstream's concurrency limit, and clear the variable that records it.
    function self.release_slot(lookup)
        deps.peers:finished(lookup.upstream_id, NO_RESPONSE_STATUS, deps.get)
        ngx.var.headgate_peer = ""
    end

    function self.finish(lookup)
        lookups[current_request_id()] = nil
        deps.downloads.forget(lookup)
        if lookup.update_request_id then
            deps.tries.stop_sharing_policy(lookup.update_request_id)
        end
        -- The upstream is still hidden if the client has left while its request was waiting for another request to fill the cache.
        -- The request may hold a place in the upstream's concurrency limit. The log phase normally releases that place, but it cannot
        -- find a hidden upstream.
        if lookup.upstream_is_hidden and not lookup.cache_only then
            self.release_slot(lookup)
        end
    end

    return self
end

return _M

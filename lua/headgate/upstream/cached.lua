--- Connects the `cache` filter to nginx's response cache and to the load balancer.
--
-- Normally the router stores a request's upstream in `handover`, where the balancer reads it. During a cache lookup, this module
-- withholds the upstream. If nginx then needs the backend, the balancer finds no upstream and calls claim() to get it.
--
-- The balancer also calls claim() for a background update of a stale entry. Such an update is a subrequest: it has its own
-- request key, has no log phase, shares the variables of the client's request, and ends before that request.
local download = require "headgate.ffi.download"
local entry = require "headgate.ffi.cache_entry"
local ffi = require "ffi"
local fits = require("headgate.ffi.layout").fits
local get_request = require("resty.core.base").get_request
local native = require "headgate.ffi.native"

local _M = {}

local WATCH_SECONDS = 0.2

--- Create the functions of pdk.builtin.cache.
-- @tparam table deps
--   ngx       the ngx API
--   get, set  read and write nginx variables; see variable.lua
--   handover  see route/handover.lua
--   peers     see peers.lua
--   tries     see policy/tries.lua
--   space     the size of the cache in bytes
--   free      function() returns how many bytes may still be written to the cache's disk
--   later     starts a timer; see shared/timers.lua
-- @treturn table Its functions take `lookup`, the cache filter's state for one request. The filter sets these fields:
--   only          true if the request may only be served from the cache, and must not reach a backend
--   conf.updated  function(lookup), the header filter of the request's background update
function _M.new(deps)
    local ngx, handover, request_key = deps.ngx, deps.handover, deps.handover.place
    local requests, downloads, watching = {}, {}, false
    local self = {
        space = deps.space, free = deps.free, stored_at = entry.stored_at, keep = entry.keep,
        stream = entry.stream, backend = handover.upstream,
    }

    -- Report whether nginx's cache structs have the memory layout that the FFI code expects.
    function self.works()
        return fits.cache
    end

    --- @param text a string or a string.buffer
    function self.crc32(text)
        local sum = ffi.C.ngx_http_lua_ffi_crc32_long(text, #text)
        return sum
    end

    --- Make nginx look up the current request in a cache zone, and withhold the request's upstream.
    function self.begin(lookup, zone, key)
        deps.set("hg_cache", zone)
        deps.set("hg_cache_key", key)
        lookup.id, lookup.withheld, requests[request_key()] = handover.upstream(), true, lookup
        handover.give(nil)
    end

    --- Put the upstream back into `handover`, so that the later phases count the request for it.
    function self.resume(lookup)
        if lookup.withheld and not lookup.only then
            lookup.withheld = false
            handover.give(lookup.id)
        end
    end

    --- The balancer calls this when a request or its background update needs the backend.
    -- @treturn string|nil the upstream's ID; nil if there is no lookup, or if the request must not reach a backend
    function self.claim()
        local parent_key = fits.cache and entry.owner()
        local lookup, current_key = requests[parent_key], request_key()
        if not lookup then
            return nil
        end
        if entry.covers_errors(ngx.time()) then
            lookup.drops = native.hooks().drop_errors(get_request())
        end
        if current_key == parent_key then
            self.resume(lookup)
        else
            lookup.update = current_key
            deps.tries.lend(parent_key, current_key)
        end
        return not lookup.only and lookup.id or nil
    end

    --- If a server error was discarded in favour of a cached response, put its status back into $upstream_status.
    function self.restore_status(lookup)
        if lookup.drops then
            native.hooks().dropped(get_request())
        end
    end

    --- The header filter for requests without filters. It only acts if the request is a background update.
    function self.header()
        local lookup = fits.cache and requests[entry.owner()]
        if lookup and lookup.update == request_key() then
            lookup.conf.updated(lookup)
        end
    end

    local function check_downloads(premature)
        for lookup, watched in pairs(downloads) do
            local bytes = watched.download:bytes()
            if not bytes then
                downloads[lookup] = nil
            elseif not watched.allows(lookup, bytes) then
                downloads[lookup] = nil
                watched.download:abort()
            end
        end
        watching = not premature and next(downloads) and deps.later(WATCH_SECONDS, check_downloads)
    end

    --- Watch the download of the current response, and abort it when allows(lookup, bytes so far) returns false.
    -- Call this in the header filter.
    -- @treturn boolean false if the download cannot be watched
    function self.watch(lookup, allows)
        watching = watching or deps.later(WATCH_SECONDS, check_downloads)
        downloads[lookup] = watching and { download = download.current(), allows = allows } or nil
        return downloads[lookup] ~= nil
    end

    --- Clean up at the end of the current request.
    function self.finish(lookup)
        requests[request_key()] = nil
        if downloads[lookup] then -- assigning nil to a missing key would add the key, and rehash the table
            downloads[lookup] = nil
        end
        if lookup.update then
            deps.tries.lend(nil, lookup.update)
        end
        if lookup.withheld and not lookup.only then -- the client left while another request was filling the cache
            deps.peers:finished(lookup.id, 0, deps.get)
            ngx.var.headgate_peer = ""
        end
    end

    return self
end

return _M

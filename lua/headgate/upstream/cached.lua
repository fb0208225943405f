--- Leads the requests of the filter cache through nginx's response cache, and to their peers.
-- While nginx looks an entry up, the request has no upstream handed over, so the balancer asks
-- claim(). It does the same for an update in the background, which is a subrequest: that has a
-- place of its own and no log phase, shares the client's variables, and ends before its request.
local download = require "headgate.ffi.download"
local entry = require "headgate.ffi.cache_entry"
local ffi = require "ffi"
local fits = require("headgate.ffi.layout").fits
local get_request = require("resty.core.base").get_request
local native = require "headgate.ffi.native"

local _M = {}

local WATCH_SECONDS = 0.2

--- @tparam table o ngx; get, set: see variable.lua; handover; peers; tries: see policy/tries.lua;
--   space: bytes of the cache; free: function() bytes that may be written to its disk;
--   later: see shared/timers.lua
-- @treturn table for pdk.builtin.cache. Its functions take the state c of a request, a table with
--   only: it must not reach a peer; conf.updated(c): the header filter of its update in the
--   background
function _M.new(o)
    local ngx, handover, place = o.ngx, o.handover, o.handover.place
    local requests, downloads, watching = {}, {}, false
    local self = {
        space = o.space, free = o.free, stored_at = entry.stored_at, keep = entry.keep,
        stream = entry.stream, backend = handover.upstream,
    }

    function self.works()
        return fits.cache
    end

    --- @param text a string or a string.buffer
    function self.crc32(text)
        local sum = ffi.C.ngx_http_lua_ffi_crc32_long(text, #text)
        return sum
    end

    --- Have nginx look the current request up.
    function self.begin(c, zone, key)
        o.set("hg_cache", zone)
        o.set("hg_cache_key", key)
        c.id, c.withheld, requests[place()] = handover.upstream(), true, c
        handover.give(nil)
    end

    --- Hand the upstream over again, for the phases that count the request.
    function self.resume(c)
        if c.withheld and not c.only then
            c.withheld = false
            handover.give(c.id)
        end
    end

    --- For the balancer.
    -- @treturn string|nil the upstream
    function self.claim()
        local owner = fits.cache and entry.owner()
        local c, at = requests[owner], place()
        if not c then
            return nil
        end
        if entry.covers_errors(ngx.time()) then
            c.drops = native.hooks().drop_errors(get_request())
        end
        if at == owner then
            self.resume(c)
        else
            c.update = at
            o.tries.lend(owner, at)
        end
        return not c.only and c.id or nil
    end

    --- Put the status of a server error that was dropped back into $upstream_status.
    function self.restore_status(c)
        if c.drops then
            native.hooks().dropped(get_request())
        end
    end

    --- The header filter of a request without filters, which may be an update.
    function self.header()
        local c = fits.cache and requests[entry.owner()]
        if c and c.update == place() then
            c.conf.updated(c)
        end
    end

    local function look(premature)
        for c, watched in pairs(downloads) do
            local bytes = watched.download:bytes()
            if not bytes then
                downloads[c] = nil
            elseif not watched.allows(c, bytes) then
                downloads[c] = nil
                watched.download:abort()
            end
        end
        watching = not premature and next(downloads) and o.later(WATCH_SECONDS, look)
    end

    --- In the header filter: abort the answer as soon as allows(c, bytes so far) is false.
    -- @treturn boolean false if it cannot be watched
    function self.watch(c, allows)
        watching = watching or o.later(WATCH_SECONDS, look)
        downloads[c] = watching and { download = download.current(), allows = allows } or nil
        return downloads[c] ~= nil
    end

    --- The end of the current request.
    function self.finish(c)
        requests[place()] = nil
        if downloads[c] then -- to assign nil would add the key, and rehash the table
            downloads[c] = nil
        end
        if c.update then
            o.tries.lend(nil, c.update)
        end
        if c.withheld and not c.only then -- the client left while it waited for another's answer
            o.peers:finished(c.id, 0, o.get)
            ngx.var.headgate_peer = ""
        end
    end

    return self
end

return _M

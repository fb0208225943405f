--- Reads and writes the timestamps of the current request's entry in nginx's response cache. This needs the FFI, because
-- no nginx directive takes a cache lifetime from a variable, and no variable gives the age of an entry.
--
-- Call these functions only if layout.fits.cache is true, which means that our C declarations match the running nginx.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local allocate = require("headgate.ffi.request_fields").allocate
local entry_of = require("headgate.ffi.layout").cache_entry
local unbuffered = require "headgate.ffi.unbuffered"

local cast, tonumber = ffi.cast, tonumber

local _M = {}

local REQUEST = ffi.typeof("headgate_request *")
local ADDRESS = ffi.typeof("uintptr_t")
local FILE_HEADER = ffi.typeof("headgate_cache_head *")
local ETAG_OFFSET = ffi.offsetof("headgate_cache_head", "etag")

-- Here and below, the result goes through a local variable to avoid a tail call, which LuaJIT could not compile.
local function current_entry()
    local entry = entry_of(cast(REQUEST, get_request()))
    return entry
end

--- Return the memory address of the client's request. In a subrequest that refreshes the cache in the background, the result is still the
-- address of the client's request.
function _M.owner()
    local request = cast(REQUEST, get_request())
    local address = tonumber(cast(ADDRESS, request.connection.data)) -- connection.data points to the connection's active request.
    return address
end

--- Call this in the header filter of a response that comes from the cache.
-- @treturn number the Unix time at which the response was stored or last revalidated
function _M.stored_at()
    local seconds = tonumber(current_entry().date)
    return seconds
end

--- Make nginx store the response. Call this in the header filter.
-- @tparam number fresh_until the Unix time at which the response expires
-- @tparam number stale_while_updating for how many seconds the expired response may be served while nginx refreshes it
-- @tparam number stale_if_error for how many seconds the expired response may be served while the backend fails
-- @tparam string|nil vary replaces the Vary header that nginx has recorded; at most 128 bytes
function _M.keep(fresh_until, stale_while_updating, stale_if_error, vary)
    local entry = current_entry()
    if not entry then
        return
    end
    if vary then
        -- nginx keeps a pointer to the Vary text, so the text must be copied into the request's memory pool.
        local vary_copy = allocate(#vary)
        if not vary_copy then
            return
        end
        ffi.copy(vary_copy, vary, #vary)
        entry.vary.data, entry.vary.len = vary_copy, #vary
    end
    entry.valid_sec = fresh_until
    entry.updating_sec = stale_while_updating
    entry.error_sec = stale_if_error
end

--- Make nginx forward the response as it arrives, without storing it. Call this in the header filter.
function _M.stream()
    unbuffered.apply(cast(REQUEST, get_request()))
end

--- Report whether the cache has an expired entry, which the backend may confirm with a 304. Call this in the balancer phase.
function _M.is_expired()
    local entry = current_entry()
    return entry ~= nil and entry.etag.data ~= nil
end

--- Call this in the balancer phase. By then nginx has cleared the timestamps in the entry. But the header of the cache file is still in
-- memory, and has a copy of them. entry.etag.data points to the field etag of that header, so subtracting the field's offset gives the
-- header's address.
function _M.may_serve_stale_on_error(now)
    local entry = current_entry()
    if not entry or entry.etag.data == nil then
        return false
    end
    local file_header = cast(FILE_HEADER, entry.etag.data - ETAG_OFFSET)
    return file_header.valid_sec + file_header.error_sec >= now
end

return _M

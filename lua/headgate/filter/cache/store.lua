--- Decides whether nginx stores a backend's response in the cache. It also tracks the URLs that were invalidated, and the URLs that
-- bypass the cache because their responses cannot be stored.
local freshness = require "headgate.filter.cache.freshness"
local memory = require "headgate.pdk.memory"
local ZONES = require("headgate.filter.cache.zones").COUNT

local concat, find, floor, match = table.concat, string.find, math.floor, string.match

local _M = {}

local OK, PARTIAL_CONTENT, NOT_MODIFIED, FIRST_ERROR = 200, 206, 304, 400
-- These errors invalidate an expired entry. Other errors say nothing about the resource, so the entry is kept.
local INVALIDATING_ERRORS = { [401] = true, [403] = true, [404] = true, [410] = true }
-- On a miss, concurrent requests wait for the first response, and nginx polls for it only twice a second. To avoid that delay, a key
-- with an uncacheable response bypasses the cache for this long ("hit-for-pass").
local PASS_SECONDS = 60
-- If a download was aborted because it outgrew the cache, its URL bypasses the cache for this long.
local BAN_SECONDS = 86400
-- Part of the disk is kept in reserve. Responses up to this size may use that reserve.
local SMALL_BYTES = 1024 * 1024
-- With less free disk space than this, nothing is stored, because nginx closes the client's connection if a write fails.
local MIN_FREE_BYTES = 64 * SMALL_BYTES
-- A response without a length is a live stream if its Content-Type matches one of these patterns.
local STREAM_TYPES = {
    "^text/event%-stream", "^multipart/x%-mixed", "ndjson", "jsonl", "json%-seq", "stream%+json",
    "json%-stream", "eventstream", ";%s*stream=", "^application/grpc", "^application/connect%+",
}

-- A worker's memory cache takes the configuration version and the size of each value. The set of bypassed variants needs neither.
local NO_VERSION, NO_SIZE = 0, 0

local function is_stream(content_type)
    for _, pattern in ipairs(STREAM_TYPES) do
        if find(content_type, pattern) then
            return true
        end
    end
    return false
end

--- @tparam table deps
--   ngx: the nginx API
--   get(name): reads an nginx variable
--   now(): returns monotonic seconds
--   dict: a dict that all workers share
--   cache: access to nginx's cache. cache.space is its size, which is divided into ZONES equal zones. cache.free() returns
--     the free disk space above the reserve, and the total free space
-- @treturn table functions that take `lookup`, the cache state of a request:
--   conf: the route's cache settings
--   url: the URL's key in the dict
--   variant: identifies this variant of the URL
--   cache_only: true if no backend is available, so only the cache can respond
--   error_page_statuses: the set of statuses that the route replaces with error pages
function _M.new(deps)
    local ngx, get, dict, cache = deps.ngx, deps.get, deps.dict, deps.cache
    -- A response of known length may take a quarter of a zone. A download of unknown length is aborted at four times a zone's size.
    local zone_bytes = cache.space / ZONES
    local max_entry_bytes = zone_bytes / 4
    local max_download_bytes = zone_bytes * 4
    -- The variants that this worker sends past the cache. Each entry expires by itself.
    local bypassed = memory.new(deps.now)
    local self = {}

    local function bypass_for(lookup, seconds)
        bypassed:set(lookup.variant, NO_VERSION, true, seconds, NO_SIZE)
    end

    --- Invalidate a URL by incrementing its generation, a number that is part of its cache keys. The counter starts at the current
    -- time, so no number is reused after the dict has evicted the counter.
    function self.invalidate(url)
        dict:incr(url, 1, floor(ngx.now() * 1000))
    end

    --- @treturn boolean whether the request should use the cache
    -- @treturn number|nil the generation of its URL
    function self.admits(lookup)
        -- The end of a ban is stored in the flags of the dict entry.
        local generation, banned_until = dict:get(lookup.url)
        local banned = banned_until and banned_until > ngx.time()
        if lookup.cache_only then -- without a backend, always try the cache
            return true, generation
        end
        local use_cache = not banned and not bypassed:get(lookup.variant, NO_VERSION)
        return use_cache, generation
    end

    -- Called while a response of unknown length is downloaded. If it gets too large, ban its URL, and return false to abort it.
    local function may_grow(lookup, bytes)
        if bytes <= max_download_bytes then
            if bytes <= SMALL_BYTES or cache.free() > 0 then
                return true
            end
        end
        -- Store a new generation that never expires (0), with the end of the ban as its flags.
        dict:set(lookup.url, floor(ngx.now() * 1000), 0, ngx.time() + BAN_SECONDS)
        ngx.log(ngx.ERR, "an answer without a length has outgrown the cache of policy ",
            lookup.conf.policy, " and was aborted; its URL is not cached for a day; have the backend ",
            "send Content-Length or Cache-Control: no-store")
        return false
    end

    --- Return all values of a response header, joined by commas. Two sources are merged: before nginx 1.23 the variable has only the
    -- first value, and filters may have changed ngx.header.
    local function full_header(name, variable)
        local first, current = get(variable), ngx.header[name]
        current = type(current) == "table" and concat(current, ", ") or current
        -- One source is enough if the other is missing, or if ngx.header already starts with the variable's value.
        if not first or not current or current:sub(1, #first) == first then
            return current or first
        end
        return first .. ", " .. current
    end

    -- Collect the status and the headers from which freshness.of() computes how long the response may be cached.
    local function describe_response(status, revalidated)
        local expires, date = get("upstream_http_expires"), get("upstream_http_date")
        return {
            status = status, revalidated = revalidated, is_head_request = get("request_method") == "HEAD",
            cache_control = full_header("Cache-Control", "upstream_http_cache_control"),
            vary = full_header("Vary", "upstream_http_vary"), set_cookie = get("upstream_http_set_cookie"),
            content_encoding = get("upstream_http_content_encoding"), accept_encoding = get("http_accept_encoding"),
            validator = get("upstream_http_etag") or get("upstream_http_last_modified"),
            expires = expires and (ngx.parse_http_time(expires) or 0),
            date = date and ngx.parse_http_time(date),
            age = revalidated and 0 or freshness.age(get("upstream_http_age")),
        }
    end

    -- Report whether a response fits into the cache. `length` is its Content-Length, or nil.
    local function has_space_for(length)
        local above_reserve, free_bytes = cache.free()
        if free_bytes < MIN_FREE_BYTES then
            return false
        elseif length then
            local disk_has_room = length <= SMALL_BYTES or above_reserve > length
            return length <= max_entry_bytes and disk_has_room
        end
        -- Without a length, store anything but a live stream, which might never end.
        local content_type = get("upstream_http_content_type") or ""
        if is_stream(content_type:lower()) then
            return false
        end
        local buffering = get("upstream_http_x_accel_buffering") or ""
        return buffering:lower() ~= "no"
    end

    --- Return the response's status before nginx turned it into a 304 for a conditional request.
    local function original_status(revalidated)
        local status = ngx.status
        if status ~= NOT_MODIFIED then
            return status
        end
        -- After retries, $upstream_status is a list such as "502, 304". Its last entry is the backend's final status.
        local generated_by_nginx = revalidated or not match(get("upstream_status") or "", "304$")
        return generated_by_nginx and OK or status
    end

    --- Decide whether to store a response that the backend has sent or revalidated. Call this in the header filter.
    -- @tparam string|nil cache_status $upstream_cache_status; nil if the request bypassed the cache
    -- @treturn boolean|nil true if nginx stores the response
    function self.on_response(lookup, cache_status)
        local revalidated = cache_status == "REVALIDATED"
        local status = original_status(revalidated)
        if status == PARTIAL_CONTENT then
            -- A partial response is not stored. If the whole resource is too large for the cache, let further requests bypass it.
            local total_bytes = tonumber(match(get("upstream_http_content_range") or "", "/(%d+)$"))
            if total_bytes and total_bytes > max_entry_bytes then
                bypass_for(lookup, PASS_SECONDS)
            end
            return
        elseif status < OK or status == NOT_MODIFIED then
            return
        end
        local response = describe_response(status, revalidated)
        local length = tonumber(get("upstream_http_content_length"))
        local fresh_until, stale_updating, stale_on_error = freshness.of(lookup.conf, response, ngx.time())
        -- A response is storable if its headers allow that, it fits, and no error page replaces it.
        local gets_error_page = lookup.error_page_statuses and lookup.error_page_statuses[status]
        if fresh_until and has_space_for(length) and not gets_error_page then
            if not cache_status then
                bypass_for(lookup, 0) -- the response is cacheable again, so end the bypass
                return
            end
            local size_is_limited = length or revalidated
            if not size_is_limited then
                size_is_limited = cache.watch(lookup, may_grow) -- check the size periodically during the download
            end
            if size_is_limited then
                -- Tell nginx to store the response.
                cache.keep(fresh_until, stale_updating, stale_on_error, response.vary)
                return true
            end
        elseif status < FIRST_ERROR or INVALIDATING_ERRORS[status] then
            -- The response cannot be stored. It also supersedes any expired entry, which must no longer be served stale.
            bypass_for(lookup, PASS_SECONDS)
            if cache_status == "EXPIRED" then
                self.invalidate(lookup.url)
            end
        end
    end

    return self
end

return _M

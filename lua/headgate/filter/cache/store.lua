--- Decides whether nginx stores a backend's response in the cache. It also has three ways to keep requests away from cached entries:
--   - Invalidation. Each URL can have a generation number, which is part of its cache keys. A new number makes its entries unreachable.
--   - A bypass. After an uncacheable response, this worker skips the cache for requests with the same cache key for BYPASS_SECONDS.
--   - A ban. After a download has outgrown the cache, all workers skip the cache for its URL for BAN_SECONDS.
local freshness = require "headgate.filter.cache.freshness"
local memory = require "headgate.pdk.memory"
local ZONE_COUNT = require("headgate.filter.cache.zones").COUNT

local concat, find, floor, match = table.concat, string.find, math.floor, string.match

local _M = {}

local OK, NO_CONTENT, PARTIAL_CONTENT, NOT_MODIFIED, FIRST_ERROR = 200, 204, 206, 304, 400
-- These errors say that the resource is gone or forbidden, so an expired entry for its URL must not be served stale any more.
local INVALIDATING_ERRORS = { [401] = true, [403] = true, [404] = true, [410] = true }
-- When ten requests miss the same entry, nginx sends one to the backend. The other nine wait for it, and check only twice a second.
-- If the response is uncacheable, they have waited for nothing. So later requests bypass the cache for this long ("hit-for-pass").
local BYPASS_SECONDS = 60
local BAN_SECONDS = 86400
local MIB = 1024 * 1024
-- With less free disk space than this, nothing is stored, because nginx closes the client's connection if a write fails.
local MIN_FREE_BYTES = 64 * MIB
-- A response without a length may be aborted to save the disk. So it is stored only if its media type matches one of these patterns,
-- which stand for pages, scripts, styles, images, fonts, JSON, XML and plain text. Those are rarely large.
local SMALL_TYPES = {
    "^text/html$", "^text/plain$", "^text/css$", "[/-]javascript$", "/ecmascript$", "^image/", "[/+]json$", "[/+]xml$",
    "^font/", "^application/font%-", "^application/x%-font%-", "^application/vnd%.ms%-fontobject$",
}
-- These patterns for Content-Type find the live streams among those types.
local STREAM_TYPES = { "stream%+json", ";%s*stream=", "^application/grpc", "^application/connect%+" }

-- Bypasses are kept in a per-worker cache (`memory`), which wants a configuration version and a size with each value. A bypass has neither.
local NO_VERSION, NO_SIZE = 0, 0
local NO_EXPIRY = 0 -- for the shared dict

local function matches_any(text, patterns)
    for _, pattern in ipairs(patterns) do
        if find(text, pattern) then
            return true
        end
    end
    return false
end

local function is_likely_small(content_type, disposition)
    local is_attachment = disposition ~= "" and not find(disposition, "^inline") -- also any unknown type (RFC 6266 section 4.2)
    local media_type = match(content_type, "^[^;%s]*")
    return not is_attachment and matches_any(media_type, SMALL_TYPES) and not matches_any(content_type, STREAM_TYPES)
end

--- @treturn table functions that take `lookup`, the cache state of a request:
--   conf: the route's cache settings
--   url: the URL's key in the dict
--   variant: identifies one of the URL's cache entries; a URL can have several, for example one for each Origin or each user
--   cache_only: true if no backend is available, so only the cache can respond
--   error_page_statuses: the set of statuses that the route replaces with error pages
function _M.new(deps)
    local ngx, get, dict, cache = deps.ngx, deps.get, deps.dict, deps.cache
    local max_entry_bytes = cache.space / ZONE_COUNT / 4 -- a response of known length may take a quarter of a zone
    local bypassed_variants = memory.new(deps.now)
    local self = {}

    local function bypass_for(lookup, seconds)
        bypassed_variants:set(lookup.variant, NO_VERSION, true, seconds, NO_SIZE)
    end

    --- Invalidate a URL by incrementing its generation, a number that is part of its cache keys. A missing counter starts at the current
    -- time in milliseconds. So if the dict evicts a counter, the new counter does not repeat an earlier generation.
    function self.invalidate(url)
        dict:incr(url, 1, floor(ngx.now() * 1000))
    end

    function self.may_use_cache(lookup)
        -- The entry's flags hold the end of a ban, in Unix seconds.
        local generation, banned_until = dict:get(lookup.url)
        local banned = banned_until and banned_until > ngx.time()
        if lookup.cache_only then -- without a backend, always try the cache
            return true, generation
        end
        local use_cache = not banned and not bypassed_variants:get(lookup.variant, NO_VERSION)
        return use_cache, generation
    end

    local function ban_download(lookup, abort_reason)
        if not lookup.is_banned then
            lookup.is_banned = true
            -- Writing the ban also overwrites the URL's generation. Start a new one from the time, as invalidate() does.
            dict:set(lookup.url, floor(ngx.now() * 1000), NO_EXPIRY, ngx.time() + BAN_SECONDS)
        end
        if abort_reason then
            ngx.log(ngx.ERR, "an answer without a length has outgrown the cache of policy ", lookup.conf.policy, " and was aborted: ",
                abort_reason, "; its URL is not cached for a day; have the application send Content-Length or Cache-Control: no-store")
        end
    end

    --- Return all values of a response header, joined by commas. It combines two sources, because each can be incomplete:
    --   - `variable` names the nginx variable with the backend's header. Before nginx 1.23, it has only the first value.
    --   - ngx.header has the header for the client, which a filter may have overwritten.
    local function full_header(name, variable)
        local from_backend, outgoing = get(variable), ngx.header[name]
        outgoing = type(outgoing) == "table" and concat(outgoing, ", ") or outgoing
        -- One source is enough if the other is missing, or if the outgoing header already starts with the backend's value.
        if not from_backend or not outgoing or outgoing:sub(1, #from_backend) == from_backend then
            return outgoing or from_backend
        end
        return from_backend .. ", " .. outgoing
    end

    local function describe_response(status, revalidated)
        local expires, date = get("upstream_http_expires"), get("upstream_http_date")
        return {
            status = status, revalidated = revalidated, is_head_request = get("request_method") == "HEAD",
            cache_control = full_header("Cache-Control", "upstream_http_cache_control"),
            vary = full_header("Vary", "upstream_http_vary"), set_cookie = get("upstream_http_set_cookie"),
            content_encoding = get("upstream_http_content_encoding"), accept_encoding = get("http_accept_encoding"),
            validator = get("upstream_http_etag") or get("upstream_http_last_modified"),
            expires = expires and (ngx.parse_http_time(expires) or 0), -- an invalid date counts as long past
            date = date and ngx.parse_http_time(date),
            age = revalidated and 0 or freshness.age(get("upstream_http_age")),
        }
    end

    local function has_space_for(length)
        local above_reserve, free_bytes = cache.free()
        if free_bytes < MIN_FREE_BYTES then
            return false
        elseif length then
            local disk_has_room = length <= cache.small_bytes or above_reserve > length
            return length <= max_entry_bytes and disk_has_room
        end
        local content_type, disposition = get("upstream_http_content_type") or "", get("upstream_http_content_disposition") or ""
        if not is_likely_small(content_type:lower(), disposition:lower()) then
            return false
        end
        local buffering = get("upstream_http_x_accel_buffering") or "" -- a backend can also mark a stream with "X-Accel-Buffering: no"
        return buffering:lower() ~= "no"
    end

    --- Return the status of the response that would be cached. That is normally the status that the client gets. The exception is a 304
    -- that nginx generates itself, because the client's If-None-Match matches. nginx then has a complete 200 to cache, from the backend or
    -- from a revalidated entry. A 304 that the backend has sent stays 304.
    local function status_for_cache(revalidated)
        local status = ngx.status
        if status ~= NOT_MODIFIED then
            return status
        end
        local generated_by_nginx = revalidated or not match(get("upstream_status") or "", "304$")
        return generated_by_nginx and OK or status
    end

    --- Call this in the header filter.
    -- @tparam string|nil cache_status $upstream_cache_status; nil if the request bypassed the cache
    -- @tparam boolean|nil is_background_update true if the response goes to no client
    function self.on_response(lookup, cache_status, is_background_update)
        local revalidated = cache_status == "REVALIDATED"
        local newer_control = revalidated and cache.revalidation_control(lookup)
        if newer_control and freshness.forbids_storing(newer_control) then
            -- The 304 has confirmed the body for this client. Its verdict replaces the stored one, also for the caches behind us.
            ngx.header["Cache-Control"] = newer_control
            self.invalidate(lookup.url)
            return bypass_for(lookup, BYPASS_SECONDS)
        end
        local status = status_for_cache(revalidated)
        if status == PARTIAL_CONTENT then
            -- A partial response is not stored. If the whole resource is too large for the cache, let further requests bypass it.
            local total_bytes = tonumber(match(get("upstream_http_content_range") or "", "/(%d+)$"))
            if total_bytes and total_bytes > max_entry_bytes then
                bypass_for(lookup, BYPASS_SECONDS)
            end
            return
        elseif status < OK or status == NOT_MODIFIED then
            return
        end
        local response = describe_response(status, revalidated)
        local length = status == NO_CONTENT and 0 or tonumber(get("upstream_http_content_length"))
        local fresh_until, stale_while_revalidate, stale_if_error = freshness.of(lookup.conf, response, ngx.time())
        local gets_error_page = lookup.error_page_statuses and lookup.error_page_statuses[status]
        local is_storable = fresh_until and has_space_for(length) and not gets_error_page
        if not is_storable then
            -- A success, a redirect or one of INVALIDATING_ERRORS shows the resource's current state, and that state is not cacheable. So
            -- start a bypass, and invalidate the expired entry, which nginx could otherwise still serve stale. Any other error, such as
            -- 500, may be temporary, and changes nothing.
            if status < FIRST_ERROR or INVALIDATING_ERRORS[status] then
                bypass_for(lookup, BYPASS_SECONDS)
                if cache_status == "EXPIRED" then
                    self.invalidate(lookup.url)
                end
            end
            return
        end
        if not cache_status then
            -- This request has skipped the cache, so nginx cannot store its response. But the response shows that the URL is cacheable
            -- again. So end the bypass, by setting its lifetime to 0. The next request then fills the cache.
            bypass_for(lookup, 0)
            return
        end
        local size_is_known = length or revalidated
        if not size_is_known then
            local has_client = not is_background_update and not response.is_head_request and ngx.status ~= NOT_MODIFIED
            local is_watched = cache.watch(lookup, has_client, ban_download)
            if not is_watched then
                return -- this response could fill the disk
            end
        end
        cache.keep(fresh_until, stale_while_revalidate, stale_if_error, response.vary)
        return true
    end

    return self
end

return _M

--- Decides whether the response cache may store a response, and for how long (RFC 9111 sections 3 and 4.2, and RFC 5861). The functions
-- have no side effects. "The policy" is the route's cache configuration. `response` is the table that _M.of describes, for example
-- { status = 200, age = 10, control = "max-age=60" }, which stays fresh for 50 more seconds.
local find, gmatch, gsub, lower = string.find, string.gmatch, string.gsub, string.lower
local match, max, min = string.match, math.max, math.min

local _M = {}

-- Responses with these statuses get the policy's ttl if their headers specify no lifetime.
local CACHEABLE_BY_DEFAULT = {
    [200] = true, [203] = true, [204] = true, [301] = true, [308] = true, [404] = true,
    [410] = true,
}
local NOT_FOUND = 404
local MAX_SECONDS = 2 ^ 31
-- nginx cannot store a longer Vary header. The limit for Cache-Control keeps the pattern matching below fast.
local MAX_VARY_BYTES, MAX_CONTROL_BYTES = 128, 1024
-- A response that varies on one of these is not stored. nginx selects a variant by the client's header value, but the proxy sends the
-- backend a different value.
local UNSAFE_VARY = {
    ["*"] = true, ["x-real-ip"] = true, ["x-forwarded-for"] = true,
    ["x-original-forwarded-for"] = true, ["x-original-forwarded-host"] = true,
}

local function parse_seconds(text)
    local digits = match(text or "", "^%d+$")
    return digits and min(tonumber(digits), MAX_SECONDS)
end

--- Parse an Age header into seconds. A missing or invalid header counts as 0.
function _M.age(header)
    return header and parse_seconds(match(header, "^[^, ]*")) or 0 -- in a list such as "10, 20", the first value counts
end

--- Map each Cache-Control directive to its value in seconds, or to 0. If a directive is repeated, the first one counts.
local function parse_cache_control(control)
    local found = {}
    -- Unquote numbers, and drop all other quoted values, so that their content is not mistaken for directives.
    control = gsub(control, '"(.-)"', function(quoted) return match(quoted, "^%d+$") or "" end)
    for name, value in gmatch(control, "([^,;%s=]+)=?([^,;%s]*)") do -- "name" or "name=value"
        found[name] = found[name] or parse_seconds(value) or 0
    end
    return found
end

--- Report whether nginx can tell the variants of a response apart. For example, a response that was compressed because of the client's
-- Accept-Encoding must list that header in Vary.
local function varies_safely(response)
    local vary = lower(response.vary or "")
    local varies_on_encoding = false
    for name in gmatch(vary, "[^, ]+") do
        if UNSAFE_VARY[name] or find(name, "\t", 1, true) then -- nginx takes a tab for part of a name
            return false
        end
        varies_on_encoding = varies_on_encoding or name == "accept-encoding"
    end
    -- The encoding counts as negotiated if the response's Content-Encoding appears in the request's Accept-Encoding.
    local coding = response.coding and lower(response.coding)
    local negotiated = coding and find(lower(response.accepted or ""), coding, 1, true)
    return #vary <= MAX_VARY_BYTES and (varies_on_encoding or not negotiated)
end

--- @treturn number|nil the freshness lifetime in seconds from s-maxage, max-age or Expires, before the age is subtracted
local function explicit_lifetime(control, response, now)
    local lifetime = control["s-maxage"] or control["max-age"]
    if lifetime or not response.expires then
        return lifetime
    end
    -- Count Expires from the time at which the response was generated: its Date, or now minus its Age if that is later. A revalidated
    -- response gets its whole original lifetime again.
    local date = response.date or now
    if response.revalidated then
        return response.expires - date
    end
    return response.expires - max(date, now - response.age)
end

--- Report whether the policy's ttl applies. It does not apply to a 404 for HEAD, because that client is usually about to create the
-- resource, as in "docker push". The upload may go through another gateway host, which cannot invalidate this host's cache.
local function gets_default_ttl(response)
    return CACHEABLE_BY_DEFAULT[response.status] and not (response.head and response.status == NOT_FOUND)
end

--- Compute how long a response may be cached.
-- @tparam table conf the policy's defaults in seconds: ttl, stale and staleIfError
-- @tparam table response status and age, and optionally:
--   control, vary, coding, cookie: the headers Cache-Control, Vary, Content-Encoding and Set-Cookie
--   accepted: the request's Accept-Encoding
--   validator: ETag or Last-Modified
--   expires, date: in Unix seconds; an invalid Expires is 0
--   revalidated: true if the backend has just confirmed the cached response
--   head: true if the request method is HEAD
-- @tparam number now Unix seconds
-- @return[1] the time until which the response is fresh, and the seconds of stale-while-revalidate and of stale-if-error
-- @return[2] nil if the response must not be stored
function _M.of(conf, response, now)
    local text = lower(response.control or "")
    if response.cookie or #text > MAX_CONTROL_BYTES then
        return nil
    end
    -- Search for "private" and "no-store" as plain text, so that they also count in a malformed header.
    if find(text, "private", 1, true) or find(text, "no-store", 1, true) or not varies_safely(response) then
        return nil
    end
    -- With no-cache, the response may be stored, but must be revalidated before each use.
    local reusable = not find(text, "no-cache", 1, true)
    local control = parse_cache_control(text)
    local lifetime = explicit_lifetime(control, response, now)
    -- The Age header shortens only a lifetime that the backend has set, not the policy's ttl.
    local age = lifetime and response.age or 0
    if not reusable then
        lifetime = 0
    elseif not lifetime then
        lifetime = gets_default_ttl(response) and conf.ttl or 0
    end
    -- Find out how long the response may be served stale. Its own directives win. The policy's defaults apply only if it has a lifetime.
    local stale_updating, stale_on_error = 0, 0
    if reusable and not control["must-revalidate"] and not control["proxy-revalidate"] then
        if lifetime > 0 then
            stale_updating = conf.stale or 0
            stale_on_error = conf.staleIfError or 0
        end
        stale_updating = control["stale-while-revalidate"] or stale_updating
        stale_on_error = control["stale-if-error"] or stale_on_error
    end
    local remaining = lifetime - age
    -- A response that is already too stale to serve is only worth storing if it can be revalidated: it must be a 200 with a validator
    -- and with explicit caching headers.
    local too_stale = remaining <= 0 and remaining + max(stale_updating, stale_on_error) <= 0
    local has_caching_headers = response.control or response.expires
    local can_revalidate = response.status == 200 and response.validator and has_caching_headers
    if too_stale and not can_revalidate then
        return nil
    end
    -- nginx treats the last second as still fresh, so subtract one for a stale response.
    if remaining <= 0 then
        remaining = remaining - 1
    end
    local fresh_until = max(1, now + remaining) -- to nginx, the time 0 would mean "do not store"
    return fresh_until, stale_updating, stale_on_error
end

return _M

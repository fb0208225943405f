--- Decides whether the response cache may store a response, and for how long (RFC 9111 sections 3 and 4.2, and RFC 5861). The functions
-- have no side effects. "The policy" is the route's cache configuration.
local find, gmatch, gsub, lower = string.find, string.gmatch, string.gsub, string.lower
local match, max, min = string.match, math.max, math.min

local _M = {}

-- Responses with these statuses get the policy's ttl if their headers specify no lifetime.
local CACHEABLE_BY_DEFAULT = {
    [200] = true, [203] = true, [204] = true, [301] = true, [308] = true, [404] = true,
    [410] = true,
}
local NOT_FOUND = 404
local MAX_SECONDS = 2 ^ 31 -- the cap for larger values, from RFC 9111 section 1.2.2
-- nginx cannot store a Vary header that is longer than MAX_VARY_BYTES. The limit for Cache-Control keeps the pattern matching fast.
local MAX_VARY_BYTES, MAX_CONTROL_BYTES = 128, 1024
-- A response is not stored if its Vary header lists one of these. "*" means that it fits no later request. The other four are headers that
-- the proxy overwrites. For example, the backend would choose its response by the real X-Real-IP, but nginx would store that response under
-- the X-Real-IP that the client has sent.
local UNSAFE_VARY = {
    ["*"] = true, ["x-real-ip"] = true, ["x-forwarded-for"] = true,
    ["x-original-forwarded-for"] = true, ["x-original-forwarded-host"] = true,
}

local function parse_seconds(text)
    local digits = match(text or "", "^%d+$")
    return digits and min(tonumber(digits), MAX_SECONDS)
end

function _M.age(header)
    return header and parse_seconds(match(header, "^[^, ]*")) or 0 -- in a list such as "10, 20", the first value counts
end

local function parse_cache_control(cache_control)
    local directives = {}
    -- Unquote numbers, and drop all other quoted values, so that their content is not mistaken for directives.
    cache_control = gsub(cache_control, '"(.-)"', function(quoted) return match(quoted, "^%d+$") or "" end)
    for name, value in gmatch(cache_control, "([^,;%s=]+)=?([^,;%s]*)") do
        directives[name] = directives[name] or parse_seconds(value) or 0
    end
    return directives
end

local function varies_safely(response)
    local vary = lower(response.vary or "")
    local varies_on_encoding = false
    for name in gmatch(vary, "[^, ]+") do
        -- nginx does not treat a tab as a separator, so it would look for a request header with a tab in its name.
        if UNSAFE_VARY[name] or find(name, "\t", 1, true) then
            return false
        end
        varies_on_encoding = varies_on_encoding or name == "accept-encoding"
    end
    -- Suppose that the client accepts gzip, and the backend sends gzip without "Vary: Accept-Encoding". That is unsafe to store, because
    -- nginx would also serve it to clients that cannot decode gzip. It is safe if this client did not ask for gzip either: the backend then
    -- sends gzip to everyone, with or without the cache.
    local encoding = response.content_encoding and lower(response.content_encoding)
    local client_chose_encoding = encoding and find(lower(response.accept_encoding or ""), encoding, 1, true)
    return #vary <= MAX_VARY_BYTES and (varies_on_encoding or not client_chose_encoding)
end

local function explicit_lifetime(directives, response, now)
    local lifetime = directives["s-maxage"] or directives["max-age"]
    if lifetime or not response.expires then
        return lifetime
    end
    local date = response.date or now
    if response.revalidated then
        return response.expires - date -- the response gets its whole original lifetime again
    end
    -- The lifetime runs from the time at which the response was generated until Expires. Date gives that time, and so does `now` minus Age.
    -- If they disagree, the later time gives the shorter, safer lifetime.
    local generated_at = max(date, now - response.age)
    return response.expires - generated_at
end

--- Report whether the policy's ttl applies to a response without a lifetime. It does not apply to a 404 for a HEAD request. For example,
-- "docker push" asks for a layer with HEAD, gets 404, and uploads the layer. If the upload went through another gateway host, nothing would
-- invalidate this host's cached 404.
local function gets_default_ttl(response)
    return CACHEABLE_BY_DEFAULT[response.status] and not (response.is_head_request and response.status == NOT_FOUND)
end

--- This searches for "private" and "no-store" as plain text, so that they also count in a malformed header.
function _M.forbids_storing(cache_control)
    cache_control = lower(cache_control)
    return (find(cache_control, "private", 1, true) or find(cache_control, "no-store", 1, true)) ~= nil
end

--- @tparam table policy the defaults in seconds: ttl, stale (for stale-while-revalidate) and staleIfError
-- @tparam table response status and age, and optionally:
--   cache_control, vary, content_encoding, set_cookie: the response headers of these names
--   accept_encoding, is_head_request: taken from the request
--   validator: ETag or Last-Modified
--   expires, date: in Unix seconds; an invalid Expires is 0
--   revalidated: true if the backend has just confirmed the cached response
-- @tparam number now Unix seconds
-- @return[1] the time until which the response is fresh, and the seconds of stale-while-revalidate and of stale-if-error
-- @return[2] nil if the response must not be stored
function _M.of(policy, response, now)
    local cache_control = lower(response.cache_control or "")
    if response.set_cookie or #cache_control > MAX_CONTROL_BYTES then
        return nil
    end
    if _M.forbids_storing(cache_control) or not varies_safely(response) then
        return nil
    end

    -- With no-cache, the response may be stored, but must be revalidated before each use.
    local has_no_cache = find(cache_control, "no-cache", 1, true)
    local directives = parse_cache_control(cache_control)
    local backend_lifetime = explicit_lifetime(directives, response, now)
    local lifetime
    if has_no_cache then
        lifetime = 0
    elseif backend_lifetime then
        lifetime = backend_lifetime
    else
        lifetime = gets_default_ttl(response) and policy.ttl or 0
    end

    -- A response that is never fresh does not get the policy's defaults.
    local stale_while_revalidate, stale_if_error = 0, 0
    local forbids_stale = has_no_cache or directives["must-revalidate"] or directives["proxy-revalidate"]
    if not forbids_stale then
        if lifetime > 0 then
            stale_while_revalidate = policy.stale or 0
            stale_if_error = policy.staleIfError or 0
        end
        stale_while_revalidate = directives["stale-while-revalidate"] or stale_while_revalidate
        stale_if_error = directives["stale-if-error"] or stale_if_error
    end

    -- The Age header shortens only a lifetime that the backend has set, not the policy's ttl.
    local age = backend_lifetime and response.age or 0
    local fresh_seconds = lifetime - age
    if fresh_seconds <= 0 then
        -- The response is already stale. It is only worth storing if it may be served stale, or if it can be revalidated.
        local may_serve_stale = fresh_seconds + max(stale_while_revalidate, stale_if_error) > 0
        local has_caching_headers = response.cache_control or response.expires
        local can_revalidate = response.status == 200 and response.validator and has_caching_headers
        if not may_serve_stale and not can_revalidate then
            return nil
        end
        -- nginx treats an entry as fresh up to and including its last second. So an entry that is fresh for 0 seconds would still be
        -- served as fresh during the current second. Subtracting 1 prevents that.
        fresh_seconds = fresh_seconds - 1
    end
    local fresh_until = max(1, now + fresh_seconds) -- to nginx, the time 0 would mean "do not store"
    return fresh_until, stale_while_revalidate, stale_if_error
end

return _M

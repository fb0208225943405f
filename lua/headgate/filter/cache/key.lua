--- Builds the response cache key for a request `r`, or decides that the request must bypass the cache. Two requests get the same key
-- only if the backend would receive equivalent requests from the same user. docs/design/cache.md explains the design.
--
-- A key is built in three steps:
--   begin_with_url         adds the URL, such as "https\nshop.example.com\n/cart?page=2\n"
--   add_route_and_variant  adds a digest of the route's cache settings and backend. Then it adds whatever distinguishes requests for
--                          the same URL (the variant): headers such as Origin, and an HMAC of everything that identifies the user.
--   finish                 adds the URL's generation, a number that changes when the URL is invalidated
--
-- The "policy" is the EdgePolicy that turns caching on for a route. `conf` holds its cache settings, and the fields that prepare() adds.
local buffer = require "string.buffer"
local ffi = require "ffi"
local headers = require "headgate.pdk.headers"
local query = require "headgate.filter.cache.query"

local concat, find, gsub, match = table.concat, string.find, string.gsub, string.match

local _M = {}

local function set_of(words)
    local set = {}
    for word in words:gmatch("%S+") do
        set[word] = true
    end
    return set
end

-- These filters neither change the request to the backend nor identify a user. Any other filter may do either.
local NEUTRAL_FILTERS = set_of [[
    breaker cache canary clients cors delivery error_pages inspection limits maintenance mirror
    pages policy_limits redirect response_headers response_rewrite
]]
-- These headers change with every request and do not identify a user, so they are left out of the key.
local VOLATILE = set_of [[
    cache-control if-modified-since if-none-match if-range pragma priority range referer
    traceparent tracestate x-request-id
]]
-- Each request header has a class, which says how the header affects the cache. A policy can also put headers into the key by listing
-- them in its setting keyHeaders.
local ORDINARY = 0 -- is not part of the key
local ALWAYS_IN_KEY = 1 -- is part of the key, in plain text
local FORWARDED = 2 -- comes from a trusted proxy, and is hashed into the key
local CREDENTIAL = 3 -- is hashed into the key if the user is authenticated, and otherwise bypasses the cache
local COOKIE = 4 -- normally bypasses the cache, unless the policy ignores all its cookies
local RANGE = 5 -- bypasses the cache if the request also has a header of the class CONDITION
local CONDITION = 6 -- such as If-None-Match
local UNCACHEABLE = 7 -- always bypasses the cache
local CLUSTER_SELECTOR = 8 -- bypasses the cache if a tester uses it to send the request to a particular Kubernetes cluster
local UPGRADE = 9 -- bypasses the cache, unless the gateway drops the offer
local CLASSES = {
    origin = ALWAYS_IN_KEY, cookie = COOKIE, range = RANGE, [":authority"] = ORDINARY,
    ["if-none-match"] = CONDITION, ["if-modified-since"] = CONDITION,
    ["headgate-cluster"] = CLUSTER_SELECTOR, upgrade = UPGRADE,
}
for name in pairs(set_of [[
    if-match if-unmodified-since x-http-method x-http-method-override x-method-override
    x-original-url x-rewrite-url
]]) do
    CLASSES[name] = UNCACHEABLE
end
-- The gateway overwrites these headers, so the client's value does not matter. Where the new value matters, such as the scheme, the key
-- already contains it.
for name in pairs(set_of [[
    content-length x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme
    x-request-id x-scheme
]]) do
    CLASSES[name] = ORDINARY
end
-- A trusted proxy may identify the user or the URL in its headers, so those headers get the class FORWARDED. Headers that match these
-- patterns, such as X-Real-IP and X-Forwarded-For, stay ORDINARY, because they only carry the client IP.
local CLIENT_IP_PATTERNS = { "ip$", "%-ipv%d$", "%-for$", "%-for%-original$", "%-addr$", "%-address$" }
-- A header whose name contains one of these words is treated as a credential.
local CREDENTIAL_WORDS = {
    "auth", "token", "key", "secret", "session", "jwt", "assertion", "signature", "credential",
    "password", "client-cert", "ssl-client", "remote-user", "forwarded-user", "x-user",
}
-- The classes are cached by header name. Clients choose the names, so that cache must be bounded.
local MAX_CACHED_NAMES, MAX_NAME_BYTES = 1024, 127
local ANY_LENGTH = 2 ^ 28 -- a length limit that no variable reaches
local MAX_KEY_BYTES = 1024
local DIGEST_BYTES = 16
local EMPTY = {}

local class_cache, class_count = {}, 0

local function is_client_ip_header(name)
    for _, pattern in ipairs(CLIENT_IP_PATTERNS) do
        if find(name, pattern) then
            return true
        end
    end
end

local function classify(name, is_proxy_header)
    -- Many backends treat "_" like "-".
    local dashed = gsub(name, "_", "-")
    local class = CLASSES[dashed]
    for _, word in ipairs(CREDENTIAL_WORDS) do
        if not class and find(dashed, word, 1, true) then
            class = CREDENTIAL
        end
    end
    if not class and is_proxy_header(dashed) and not is_client_ip_header(dashed) then
        class = FORWARDED
    end
    class_count = class_count % MAX_CACHED_NAMES + 1
    if class_count == 1 then
        class_cache = {}
    end
    class_cache[name] = class or ORDINARY
    return class_cache[name]
end

--- Add to `conf` all values that depend only on the route, so that requests need not compute them.
function _M.prepare(conf, route, sha1)
    local filters = route.steps
    conf.key_header_set = set_of(concat(conf.keyHeaders or EMPTY, " "))
    conf.credential_headers = route.credentials or EMPTY -- the headers from which the route's authentication reads tokens
    conf.ignored_cookies = {}
    conf.ignored_cookie_prefixes = {} -- "_ga" for the entry "_ga*"
    for _, name in ipairs(conf.ignoreCookies or EMPTY) do
        conf.ignored_cookies[name] = true
        local prefix = match(name, "^(.*)%*$")
        if prefix then
            conf.ignored_cookie_prefixes[#conf.ignored_cookie_prefixes + 1] = prefix
        end
    end
    for name in pairs(filters) do
        conf.filters_may_change_request = conf.filters_may_change_request or not NEUTRAL_FILTERS[name]
    end
    conf.may_rewrite_url = conf.filters_may_change_request or route.rewrite ~= nil
    -- The filter `auth` implements two Ingress annotations: auth.external has the settings for auth-url, and auth.password those for
    -- passwords. The filter `ext_authz` is Gateway API's ExternalAuth.
    local forward_auth = filters.auth and filters.auth.external
    conf.has_external_auth = filters.ext_authz or forward_auth
    conf.has_password_auth = filters.auth and filters.auth.password
    conf.sha1 = sha1
    conf.digests_by_backend = {}
    local match_conditions_hash = conf.match or "" -- separates rules that differ only in their conditions, such as on a header
    local backend_host_header = route.peerHost or ""
    local kind_namespace_and_name = concat(route.made_by, "\n")
    -- A change to any of these values gives the route new keys.
    conf.route_settings = concat({
        conf.policy, conf.version or 0, conf.ttl or 0, conf.stale or 0, conf.staleIfError or 0,
        concat(conf.keyHeaders or EMPTY, " "), concat(conf.ignoreCookies or EMPTY, " "),
        match_conditions_hash, backend_host_header, kind_namespace_and_name,
    }, "\n")
end

--- Compute and cache the digest of the part of the key that is constant for a route and backend. The digest is shorter than that text,
-- which saves time because nginx hashes each key three times.
local function route_digest(conf, backend)
    conf.digests_by_backend[backend] = conf.sha1(conf.route_settings .. "\n" .. backend):sub(1, DIGEST_BYTES)
    return conf.digests_by_backend[backend]
end

local function ignores_cookies(conf, line)
    for name in line:gmatch("([^;=%s]+)[^;]*") do
        local ignored = conf.ignored_cookies[name]
        for _, prefix in ipairs(conf.ignored_cookie_prefixes) do
            ignored = ignored or name:sub(1, #prefix) == prefix
        end
        if not ignored then
            return false
        end
    end
    return true
end

-- Append a text with its length, so that two adjacent fields cannot be confused.
local function put_field(out, text)
    out:put(#text, " ", text)
end

local function joined_value(name, values)
    return headers.joined(name, values) or ""
end

--- @param include_all a true value appends every header, changed or not, with both its current value and the client's value
local function put_changed_headers(out, client_headers, current, include_all)
    local added, names = {}, {}
    for _, header_table in ipairs({ client_headers, current }) do
        for name in pairs(header_table) do
            if not added[name] and not VOLATILE[name] then
                if include_all or joined_value(name, client_headers[name]) ~= joined_value(name, current[name]) then
                    added[name] = true
                    names[#names + 1] = name
                end
            end
        end
    end
    table.sort(names)
    for _, name in ipairs(names) do
        put_field(out, name)
        put_field(out, joined_value(name, current[name]))
        put_field(out, include_all and joined_value(name, client_headers[name]) or "")
    end
    return added
end

--- @tparam function crc32 takes a string.buffer
-- @treturn table the key builder. Do not yield between the three steps of a key, because all requests share the buffers.
function _M.new(pdk, crc32)
    local get = pdk.get
    -- nginx writes the key to disk. So sensitive parts are collected in a second buffer, and only its HMAC is added to the key.
    local key, sensitive = buffer.new(), buffer.new()
    local self = {}

    local function begin_with_scheme_and_host(r)
        key:reset()
        key:put(r:scheme(), "\n")
        r.append(key, "headgate_host", ANY_LENGTH)
        return key:put("\n")
    end

    --- No part of the URL can hold a line feed.
    function self.begin_with_url(r)
        r.append(begin_with_scheme_and_host(r), "request_uri", ANY_LENGTH)
        return crc32(key:put("\n"))
    end

    function self.hash_of(r, target)
        return crc32(begin_with_scheme_and_host(r):put(target, "\n"))
    end

    --- @treturn table|nil the set of headers that are now in the key; nil if the request must bypass the cache
    local function put_user(conf, r, client_headers, uses_external_auth)
        put_field(sensitive, r.identity or "")
        local password_header = conf.has_password_auth and joined_value("authorization", client_headers.authorization) or ""
        if find(password_header:lower(), "^digest") then -- the header of Digest authentication differs with each request
            return nil
        end
        put_field(sensitive, password_header)
        put_field(sensitive, uses_external_auth and get("remote_addr") or "")
        local current = headers.all(r)
        -- r.cache.written lists the headers that filters have set. put_changed_headers misses such a header if the client has sent the
        -- same value, so append them all here. For example, a response for "X-Tenant: a" belongs to that tenant, whoever set the header.
        for _, name in ipairs(r.cache.written or EMPTY) do
            put_field(sensitive, VOLATILE[name] and "" or name .. ":" .. joined_value(name, current[name]))
        end
        local include_all = uses_external_auth
        return put_changed_headers(sensitive, client_headers, current, include_all)
    end

    --- @treturn boolean false if the request must bypass the cache
    local function put_headers(conf, r, already_in_key, authenticated, uses_external_auth)
        local list, n = r.header_list()
        local has_range, has_condition = false, false
        for i = 0, n - 1 do
            local value = list[i].value
            local name = ffi.string(list[i].key.data, math.min(list[i].key.len, MAX_NAME_BYTES))
            -- A policy can list headers in its setting keyHeaders. A listed header of the class ORDINARY, CREDENTIAL or COOKIE is always
            -- part of the key, and never makes the request bypass the cache.
            local is_key_header = conf.key_header_set[name]
            local class = CREDENTIAL -- the class of a header from which the route's authentication reads tokens
            if not conf.credential_headers[name] then
                class = class_cache[name] or classify(name, pdk.reserved)
            end
            local belongs_in_key = is_key_header or class ~= ORDINARY
            if class == UNCACHEABLE then
                return false
            elseif class == UPGRADE then
                if get("headgate_upgrade") ~= "" then
                    return false
                end
            elseif class == CLUSTER_SELECTOR then
                -- A tester can send a request to a particular cluster with the header Headgate-Cluster. Such a request must not share
                -- responses with normal requests. If the header selects no cluster and is not in keyHeaders, it is ignored.
                if is_key_header or pdk.builtin.selects_test_cluster() then
                    return false
                end
            elseif class == RANGE then
                has_range = true
            elseif class == CONDITION then
                has_condition = true
            elseif class == COOKIE and not is_key_header then
                -- With external authentication, put_user has already added all cookies to the key.
                if not uses_external_auth and not ignores_cookies(conf, ffi.string(value.data, value.len)) then
                    return false
                end
            elseif belongs_in_key and not already_in_key[name] then
                if class == CREDENTIAL and not is_key_header and not authenticated then
                    return false
                end
                -- A header that may identify a user goes into the HMAC. Any other header goes into the key in plain text.
                local may_identify_user = class == FORWARDED or class == CREDENTIAL or class == COOKIE
                local out = may_identify_user and sensitive or key
                out:put(name, ":", value.len, " "):putcdata(value.data, value.len)
            end
        end
        -- If a request has both Range and a condition such as If-None-Match, nginx forwards the condition to the backend. A 304 then
        -- confirms the client's copy, but nginx would take it to confirm the cached entry, which may be outdated.
        return not (has_range and has_condition)
    end

    --- A signed URL never allows caching. A query with a credential, such as an access token, does only for an authenticated user, whose
    -- key nobody else shares.
    local function allows_query(conf, client_headers, authenticated)
        local kind = query.kind(key:ref(), #key - 1)
        if kind ~= query.CREDENTIAL then
            return kind == query.PLAIN
        end
        if authenticated then
            return true
        end
        return conf.has_password_auth and client_headers.authorization -- the client has sent the route's password
    end

    --- @tparam table|false|nil client_headers the headers as the client sent them; passed only if conf.filters_may_change_request is set
    -- @treturn number|string|nil one of three values:
    --   - a hash of the key so far, which identifies this variant of the URL
    --   - "" if there is no variant, because the key depends only on the URL and the route
    --   - nil if the request must bypass the cache
    function self.add_route_and_variant(conf, r, backend, client_headers)
        -- An external authentication server may identify the user by any header, or by the client IP, so all of them go into the key.
        -- r.external is set if an authentication policy has asked such a server about this request.
        local uses_external_auth = conf.has_external_auth or r.external
        local authenticated = uses_external_auth or r.identity
        if not allows_query(conf, client_headers, authenticated) then
            return nil
        end
        -- host.id tells apart hosts with the same name on different Gateway listeners or Ingress classes. Other hosts have no ID.
        key:put(conf.digests_by_backend[backend] or route_digest(conf, backend), r.host.id or "", "\n")
        local length_without_variant = #key
        local already_in_key = EMPTY
        sensitive:reset()
        -- r.listener says how the request has arrived: "http", "https", or "forwarded" if a trusted proxy may be in front. Such a proxy's
        -- headers can determine the host and port that the gateway reports to the backend, so both go into the key.
        if r.listener == "forwarded" then
            put_field(key, get("headgate_best_host") or "")
            put_field(key, get("headgate_port") or "")
        end
        -- A TLS connection may have a client certificate, which identifies the user.
        if r.listener ~= "http" then
            r.append(sensitive, "ssl_client_fingerprint", ANY_LENGTH)
        end
        -- The key so far has the client's URL. If that may have been rewritten, also add the URL that the backend gets.
        if conf.may_rewrite_url then
            put_field(key, get("uri"))
            put_field(key, get("args") or "")
            -- If the route rewrites the URL, the variable $hg_pool has the form "<name of the connection pool>/new/path?query". Add the
            -- part from the first slash on.
            put_field(key, match(get("hg_pool"), "/.*") or "")
        end
        if client_headers then
            if r.unnamed then -- the user is authenticated, but has no name or subject claim by which the key could tell users apart
                return nil
            end
            already_in_key = put_user(conf, r, client_headers, uses_external_auth)
            if not already_in_key then
                return nil
            end
        end
        local cacheable = put_headers(conf, r, already_in_key, authenticated, uses_external_auth)
        if not cacheable then
            return nil
        end
        if #sensitive > 0 then
            key:put("\n", pdk.sign(sensitive))
        end
        local has_variant = #key > length_without_variant
        return has_variant and crc32(key) or ""
    end

    function self.finish(generation)
        key:put("\n", generation or "")
        -- Hash the whole key if it is too long, or if it is specific to a user, because the query may then contain a credential.
        if #sensitive > 0 or #key > MAX_KEY_BYTES then
            return pdk.sign(key)
        end
        return key
    end

    return self
end

return _M

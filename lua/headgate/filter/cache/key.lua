--- Builds the response cache key for a request `r`, or decides that the request must bypass the cache. Two requests get the same key
-- only if the backend would receive equivalent requests from the same user. docs/design/cache.md explains the design.
--
-- A key has these parts, in this order:
--   the URL                 such as "https\nshop.example.com\n/cart?page=2\n" (locate)
--   the route               a digest of its cache settings and its backend (complete)
--   the variant, if any     headers such as Origin, and a keyed hash of everything that identifies the user (complete)
--   the generation, if any  a number that changes when the URL is invalidated (finish)
-- `conf` holds the cache settings of the route's policy, and the fields that prepare() adds.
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

-- These filters neither change the request to the backend nor identify a user. Any other filter may do both.
local NEUTRAL_FILTERS = set_of [[
    breaker cache canary clients cors delivery error_pages inspection limits maintenance mirror
    pages policy_limits redirect response_headers response_rewrite
]]
-- These headers change with every request and do not identify a user, so they are left out of the key.
local VOLATILE = set_of [[
    cache-control if-modified-since if-none-match if-range pragma priority range referer
    traceparent tracestate x-request-id
]]
-- Each request header has a class. The code compares classes by order.
--   ORDINARY          is not part of the key, unless the policy lists it in keyHeaders
--   KEYED             is part of the key
--   FORWARDED         comes from a trusted proxy, and is hashed into the key
--   CREDENTIAL        is hashed into the key if the user is authenticated, and otherwise bypasses the cache
--   COOKIE            normally bypasses the cache, unless the policy ignores all its cookies
--   RANGE, CONDITION  bypass the cache if both are present
--   FORBIDDEN         always bypasses the cache
--   CLUSTER           bypasses the cache if it selects a cluster for testing
local ORDINARY, KEYED, FORWARDED, CREDENTIAL, COOKIE = 0, 1, 2, 3, 4
local RANGE, CONDITION, FORBIDDEN, CLUSTER = 5, 6, 7, 8
local CLASSES = {
    origin = KEYED, cookie = COOKIE, range = RANGE, [":authority"] = ORDINARY,
    ["if-none-match"] = CONDITION, ["if-modified-since"] = CONDITION,
    ["headgate-cluster"] = CLUSTER,
}
for name in pairs(set_of [[
    if-match if-unmodified-since upgrade x-http-method x-http-method-override x-method-override
    x-original-url x-rewrite-url
]]) do
    CLASSES[name] = FORBIDDEN
end
-- The proxy overwrites these headers. Where the new value matters, such as the scheme, the key already contains it.
for name in pairs(set_of [[
    content-length x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme
    x-request-id x-scheme
]]) do
    CLASSES[name] = ORDINARY
end
-- A trusted proxy may identify the user or the URL in its headers, so those headers are part of the key. Headers that match these
-- patterns are the exception, because they only carry the client IP.
local CLIENT_IP_PATTERNS = { "ip$", "%-ipv%d$", "%-for$", "%-for%-original$", "%-addr$", "%-address$" }
-- A header whose name contains one of these words is treated as a credential.
local SECRET_WORDS = {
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

--- Find and cache the class of a header.
-- @tparam function reserved reports whether a header name is reserved for proxies, such as X-Forwarded-For
local function classify(name, reserved)
    -- Many backends treat "_" like "-". The first test that matches decides: a known name, a secret word, or a proxy's header.
    local dashed = gsub(name, "_", "-")
    local class = CLASSES[dashed]
    for _, word in ipairs(SECRET_WORDS) do
        if not class and find(dashed, word, 1, true) then
            class = CREDENTIAL
        end
    end
    if not class and reserved(dashed) and not is_client_ip_header(dashed) then
        class = FORWARDED
    end
    -- Empty the cache after every MAX_CACHED_NAMES names.
    class_count = class_count % MAX_CACHED_NAMES + 1
    if class_count == 1 then
        class_cache = {}
    end
    class_cache[name] = class or ORDINARY
    return class_cache[name]
end

--- Precompute a route's part of the key (conf.route), and these flags:
--   compares     a filter may change headers, so they are compared before and after the filters
--   rewrites     the path or query may be rewritten
--   asks_server  the route uses an external authentication server
--   has_users    the route uses password authentication
-- @tparam function digest ngx.sha1_bin
function _M.prepare(conf, route, digest)
    local filters = route.steps
    conf.keyed = set_of(concat(conf.keyHeaders or EMPTY, " "))
    conf.credentials = route.credentials or EMPTY -- the headers from which the route's authentication reads tokens
    conf.ignored = {} -- the exact names in ignoreCookies
    conf.prefixes = {} -- its patterns, such as "_ga*", without the "*"
    for _, name in ipairs(conf.ignoreCookies or EMPTY) do
        conf.ignored[name] = true
        local prefix = match(name, "^(.*)%*$")
        if prefix then
            conf.prefixes[#conf.prefixes + 1] = prefix
        end
    end
    for name in pairs(filters) do
        conf.filters_may_change_request = conf.filters_may_change_request or not NEUTRAL_FILTERS[name]
    end
    conf.rewrites = conf.filters_may_change_request or route.rewrite ~= nil
    local forward_auth = filters.auth and filters.auth.external
    conf.asks_server = filters.ext_authz or forward_auth
    conf.has_users = filters.auth and filters.auth.password
    conf.digest = digest
    conf.digests = {} -- caches the results of route_digest by backend
    -- A change to any of these values gives the route new keys. `match` is a hash of the route's match conditions, peerHost is the
    -- Host header for the backend, and made_by is the kind, namespace and name of the route's object.
    conf.route = concat({
        conf.policy, conf.version or 0, conf.ttl or 0, conf.stale or 0, conf.staleIfError or 0,
        concat(conf.keyHeaders or EMPTY, " "), concat(conf.ignoreCookies or EMPTY, " "),
        conf.match or "", route.peerHost or "", concat(route.made_by, "\n"),
    }, "\n")
end

--- Shorten the constant part of the key for a route and backend to a digest, because nginx hashes each key three times.
local function route_digest(conf, backend)
    conf.digests[backend] = conf.digest(conf.route .. "\n" .. backend):sub(1, DIGEST_BYTES)
    return conf.digests[backend]
end

-- Report whether the policy ignores every cookie in a Cookie header.
local function ignores_cookies(conf, line)
    for name in line:gmatch("([^;=%s]+)[^;]*") do -- "a=1; b=2" gives "a" and "b"
        local ignored = conf.ignored[name]
        for _, prefix in ipairs(conf.prefixes) do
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

--- Append the headers that filters have set or removed. With include_all, also append the client's unchanged headers.
-- `before` and `after` hold the headers by name, as the client sent them and as the filters have left them.
-- @treturn table the set of the appended header names
local function put_changes(out, before, after, include_all)
    local added, names = {}, {}
    for _, side in ipairs({ before, after }) do
        for name in pairs(side) do
            if not added[name] and not VOLATILE[name] then
                if include_all or joined_value(name, before[name]) ~= joined_value(name, after[name]) then
                    added[name] = true
                    names[#names + 1] = name
                end
            end
        end
    end
    table.sort(names)
    for _, name in ipairs(names) do
        put_field(out, name)
        put_field(out, joined_value(name, after[name]))
        put_field(out, include_all and joined_value(name, before[name]) or "")
    end
    return added
end

--- @tparam table pdk the proxy's services for filters
-- @tparam function crc32 takes a string.buffer
-- @treturn table the key builder. For each request, call locate, complete and finish in this order. Do not yield in between, because
-- all requests share the buffers.
function _M.new(pdk, crc32)
    local get = pdk.get
    -- nginx writes the key to disk. Sensitive parts are collected in `secret`, and only their keyed hash is added to the key.
    local key, secret = buffer.new(), buffer.new()
    local self = {}

    -- Start a new key with the scheme and host. r.append adds an nginx variable to a buffer without creating a Lua string.
    local function put_origin(r)
        key:reset()
        key:put(r:scheme(), "\n")
        r.append(key, "headgate_host", ANY_LENGTH)
        return key:put("\n")
    end

    --- Begin the key with the URL. No part of it can hold a line feed.
    -- @treturn number a hash of the URL
    function self.locate(r)
        r.append(put_origin(r), "request_uri", ANY_LENGTH)
        return crc32(key:put("\n"))
    end

    --- @treturn number the hash that locate() would give for another path and query of this host
    function self.hash_of(r, target)
        return crc32(put_origin(r):put(target, "\n"))
    end

    --- Append the user's identity, and the changes that filters have made to the headers.
    -- @treturn table|nil the set of headers that are now in the key; nil if the request must bypass the cache
    local function put_user(conf, r, before, external_auth)
        put_field(secret, r.identity or "") -- identifies the user whom a policy has authenticated
        local password = conf.has_users and joined_value("authorization", before.authorization) or ""
        if find(password:lower(), "^digest") then -- the header of Digest authentication differs with each request
            return nil
        end
        put_field(secret, password)
        put_field(secret, external_auth and get("remote_addr") or "")
        local after = headers.all(r)
        -- Comparing headers misses a filter that sets the same value as the client, so also append all headers that filters wrote.
        for _, name in ipairs(r.cache.written or EMPTY) do
            put_field(secret, VOLATILE[name] and "" or name .. ":" .. joined_value(name, after[name]))
        end
        return put_changes(secret, before, after, external_auth)
    end

    --- Append the request headers according to their classes, except for the headers in `covered`.
    -- @treturn boolean false if the request must bypass the cache
    local function put_headers(conf, r, covered, authenticated, external_auth)
        local list, n = r.header_list() -- a C array of nginx strings, indexed from 0
        local ranged, conditional = false, false
        for i = 0, n - 1 do
            local value = list[i].value
            local name = ffi.string(list[i].key.data, math.min(list[i].key.len, MAX_NAME_BYTES))
            local keyed = conf.keyed[name] -- listed in the policy's keyHeaders
            local class = CREDENTIAL
            if not conf.credentials[name] then
                class = class_cache[name] or classify(name, pdk.reserved)
            end
            local belongs_in_key = keyed or class ~= ORDINARY
            if class >= FORBIDDEN then -- FORBIDDEN or CLUSTER
                -- Requests that test a specific cluster must not share responses with normal requests.
                if class == FORBIDDEN or keyed or pdk.builtin.tests_cluster() then
                    return false
                end
            elseif class == RANGE then
                ranged = true
            elseif class == CONDITION then
                conditional = true
            elseif class == COOKIE and not keyed then
                -- With external authentication, put_user has already added all cookies to the key.
                if not external_auth and not ignores_cookies(conf, ffi.string(value.data, value.len)) then
                    return false
                end
            elseif belongs_in_key and not covered[name] then
                if class == CREDENTIAL and not keyed and not authenticated then
                    return false
                end
                -- Proxy headers, credentials and cookies are sensitive, so they go into the hashed part.
                local out = class > KEYED and secret or key
                out:put(name, ":", value.len, " "):putcdata(value.data, value.len)
            end
        end
        -- With both headers, nginx would forward the client's condition, and mistake the backend's 304 for a revalidation of its own
        -- entry.
        return not (ranged and conditional)
    end

    --- A signature in the query bypasses the cache. A credential in the query does too, unless the user is authenticated.
    local function allows_query(conf, before, authenticated)
        -- So far, the key is the URL and a line feed. query.kind takes a pointer to the URL and its length.
        local kind = query.kind(key:ref(), #key - 1)
        if kind ~= query.CREDENTIAL then
            return kind == query.PLAIN
        end
        if authenticated then
            return true
        end
        return conf.has_users and before.authorization -- the client has sent the route's password
    end

    --- Append everything besides the URL that the response may depend on.
    -- @tparam table|nil before the headers as the client sent them, if conf.filters_may_change_request is set
    -- @return an ID for this variant of the URL, or "" for the plain variant; nil if the request must bypass the cache
    function self.complete(conf, r, backend, before)
        -- An external authentication server may identify the user by any header, or by the client IP.
        local external_auth = conf.asks_server or r.external
        local authenticated = external_auth or r.identity
        if not allows_query(conf, before, authenticated) then
            return nil
        end
        key:put(conf.digests[backend] or route_digest(conf, backend), r.host.id or "", "\n")
        local common_length = #key
        local covered = EMPTY -- the headers that put_user has already added
        secret:reset()
        -- r.listener is "http" or "https", or "forwarded" if a trusted proxy may be in front.
        -- Behind a trusted proxy, the host and port that the backend is told may come from that proxy's headers.
        if r.listener == "forwarded" then
            put_field(key, get("headgate_best_host") or "")
            put_field(key, get("headgate_port") or "")
        end
        -- A TLS connection may have a client certificate, which identifies the user.
        if r.listener ~= "http" then
            r.append(secret, "ssl_client_fingerprint", ANY_LENGTH)
        end
        if conf.rewrites then
            put_field(key, get("uri"))
            put_field(key, get("args") or "")
            -- $hg_pool holds the name of the connection pool, followed by the rewritten path and query, if any.
            put_field(key, match(get("hg_pool"), "/.*") or "")
        end
        if before then
            -- A user without a subject (r.unnamed) cannot be recognized again, so the request bypasses the cache.
            covered = not r.unnamed and put_user(conf, r, before, external_auth)
        end
        if not covered then
            return nil
        end
        local cacheable = put_headers(conf, r, covered, authenticated, external_auth)
        if not cacheable then
            return nil
        end
        if #secret > 0 then
            key:put("\n", pdk.sign(secret))
        end
        return #key > common_length and crc32(key) or ""
    end

    --- @tparam number|nil generation a number that changes whenever the URL is invalidated
    -- @return the key, as a string or a string.buffer
    function self.finish(generation)
        key:put("\n", generation or "")
        -- Hash the whole key if it is too long, or if it is specific to a user, because the query may then contain a credential.
        if #secret > 0 or #key > MAX_KEY_BYTES then
            return pdk.sign(key)
        end
        return key
    end

    return self
end

return _M

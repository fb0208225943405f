--- Writes the key of a request, or finds that it must not use the cache. Two requests get the same
-- key only if the backend would be asked the same, for the same user. docs/design/0034-cache.md
-- gives the reasons.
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

-- These filters change nothing that the backend gets, and know no users. Any other one may.
local NEUTRAL = set_of [[
    breaker cache canary clients cors delivery error_pages inspection limits maintenance mirror
    pages policy_limits redirect response_headers response_rewrite
]]
-- These differ from request to request, and name nobody.
local VOLATILE = set_of [[
    cache-control if-modified-since if-none-match if-range pragma priority range referer
    traceparent tracestate x-request-id
]]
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
-- The key has what the backend gets in place of these, unless that names nobody.
for name in pairs(set_of [[
    content-length x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme
    x-request-id x-scheme
]]) do
    CLASSES[name] = ORDINARY
end
-- A trusted proxy may name the user or the URL in its headers, so they join the key. Those with one
-- of these patterns only give the client's address.
local ADDRESSES = { "ip$", "%-ipv%d$", "%-for$", "%-for%-original$", "%-addr$", "%-address$" }
-- A header with one of these in its name is taken for a credential.
local SECRET_WORDS = {
    "auth", "token", "key", "secret", "session", "jwt", "assertion", "signature", "credential",
    "password", "client-cert", "ssl-client", "remote-user", "forwarded-user", "x-user",
}
-- Clients choose the names of headers, so what is remembered of them is bounded.
local MOST_NAMES, LONGEST_NAME = 1024, 127
local ANY_LENGTH, LONGEST_KEY, DIGEST_BYTES = 2 ^ 28, 1024, 16
local NONE = {}

local classes, class_count = {}, 0

local function names_address(name)
    for _, pattern in ipairs(ADDRESSES) do
        if find(name, pattern) then
            return true
        end
    end
end

--- @tparam function reserved pdk.reserved
local function classify(name, reserved)
    local dashed = gsub(name, "_", "-")
    local class = CLASSES[dashed]
    for _, word in ipairs(SECRET_WORDS) do
        class = class or find(dashed, word, 1, true) and CREDENTIAL
    end
    class = class or reserved(dashed) and not names_address(dashed) and FORWARDED
    class_count = class_count % MOST_NAMES + 1
    if class_count == 1 then
        classes = {}
    end
    classes[name] = class or ORDINARY
    return classes[name]
end

--- Add what the keys of a route need to its settings.
-- @tparam function digest ngx.sha1_bin
function _M.prepare(conf, route, digest)
    local steps = route.steps
    conf.keyed = set_of(concat(conf.keyHeaders or NONE, " "))
    conf.ignored, conf.prefixes, conf.credentials = {}, {}, route.credentials or NONE
    for _, name in ipairs(conf.ignoreCookies or NONE) do
        conf.ignored[name], conf.prefixes[#conf.prefixes + 1] = true, match(name, "^(.*)%*$")
    end
    for name in pairs(steps) do
        conf.compares = conf.compares or not NEUTRAL[name]
    end
    conf.rewrites = conf.compares or route.rewrite ~= nil
    conf.asks_server = steps.ext_authz or steps.auth and steps.auth.external
    conf.has_users = steps.auth and steps.auth.password
    conf.digest, conf.digests = digest, {}
    conf.route = concat({
        conf.policy, conf.version or 0, conf.ttl or 0, conf.stale or 0, conf.staleIfError or 0,
        concat(conf.keyHeaders or NONE, " "), concat(conf.ignoreCookies or NONE, " "),
        conf.match or "", route.peerHost or "", concat(route.made_by, "\n"),
    }, "\n")
end

--- nginx hashes a key three times, so what is constant for a backend of a route is kept short.
local function digest_of(conf, backend)
    conf.digests[backend] = conf.digest(conf.route .. "\n" .. backend):sub(1, DIGEST_BYTES)
    return conf.digests[backend]
end

local function ignores_cookies(conf, line)
    for name in line:gmatch("([^;=%s]+)[^;]*") do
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

local function put(out, text)
    out:put(#text, " ", text)
end

local function one_line(name, values)
    return headers.joined(name, values) or ""
end

--- Add the headers that filters have set or removed. With everything, add those of the client, too.
-- @treturn table the set of the names
local function put_changes(out, before, after, everything)
    local added, names = {}, {}
    for _, side in ipairs({ before, after }) do
        for name in pairs(side) do
            if not added[name] and not VOLATILE[name]
                and (everything or one_line(name, before[name]) ~= one_line(name, after[name])) then
                added[name], names[#names + 1] = true, name
            end
        end
    end
    table.sort(names)
    for _, name in ipairs(names) do
        put(out, name)
        put(out, one_line(name, after[name]))
        put(out, everything and one_line(name, before[name]) or "")
    end
    return added
end

--- @tparam table pdk
-- @tparam function crc32 takes a string.buffer
-- @treturn table locate(), and then complete() and finish(), for one request without yielding
function _M.new(pdk, crc32)
    local get = pdk.get
    -- The key is written to the disk, so what may be secret joins it as a keyed hash.
    local key, secret = buffer.new(), buffer.new()
    local self = {}

    local function put_origin(r)
        r.append(key:reset():put(r:scheme(), "\n"), "headgate_host", ANY_LENGTH)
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

    --- Add who the user is, and what filters have made of the request.
    -- @treturn table|nil the set of the headers that this covers; nil if no key is safe
    local function put_user(conf, r, before, vouched)
        put(secret, r.identity or "")
        local password = conf.has_users and one_line("authorization", before.authorization) or ""
        if find(password:lower(), "^digest") then -- it differs with each request
            return nil
        end
        put(secret, password)
        put(secret, vouched and get("remote_addr") or "")
        local after = headers.all(r)
        -- A filter may set the value that the client has sent, which no comparison finds.
        for _, name in ipairs(r.cache.written or NONE) do
            put(secret, VOLATILE[name] and "" or name .. ":" .. one_line(name, after[name]))
        end
        return put_changes(secret, before, after, vouched)
    end

    --- Add the headers that belong into the key.
    -- @treturn boolean false if one of them forbids the cache
    local function put_headers(conf, r, covered, known, vouched)
        local list, n = r.header_list()
        local ranged, conditional = false, false
        for i = 0, n - 1 do
            local value = list[i].value
            local name = ffi.string(list[i].key.data, math.min(list[i].key.len, LONGEST_NAME))
            local keyed = conf.keyed[name]
            local class = conf.credentials[name] and CREDENTIAL or classes[name]
                or classify(name, pdk.reserved)
            if class >= FORBIDDEN then
                -- The response of a cluster under test is not for other clients, nor the reverse.
                if class == FORBIDDEN or keyed or pdk.builtin.tests_cluster() then
                    return false
                end
            elseif class == RANGE or class == CONDITION then
                ranged, conditional = ranged or class == RANGE, conditional or class == CONDITION
            elseif class == COOKIE and not keyed then
                if not vouched and not ignores_cookies(conf, ffi.string(value.data, value.len)) then
                    return false
                end
            elseif (keyed or class ~= ORDINARY) and not covered[name] then
                if class == CREDENTIAL and not keyed and not known then
                    return false
                end
                local out = class > KEYED and secret or key
                out:put(name, ":", value.len, " "):putcdata(value.data, value.len)
            end
        end
        -- nginx would pass both on, and take the backend's 304 for a revalidation of its entry.
        return not (ranged and conditional)
    end

    --- A signature in the query forbids the cache. So does a credential, unless the user is known.
    local function allows_query(conf, before, known)
        local kind = query.kind(key:ref(), #key - 1) -- so far, the key is the URL
        return kind == query.PLAIN
            or kind == query.CREDENTIAL and (known or conf.has_users and before.authorization)
    end

    --- Add all else that the answer may depend on.
    -- @tparam table|nil before the headers as the client sent them, if conf.compares
    -- @treturn string|nil tells the variants of the URL apart; nil if the cache must not be used
    function self.complete(conf, r, backend, before)
        -- An authentication server may know the user by any header, or by the address.
        local vouched = conf.asks_server or r.external
        local known = vouched or r.identity
        if not allows_query(conf, before, known) then
            return nil
        end
        key:put(conf.digests[backend] or digest_of(conf, backend), r.host.id or "", "\n")
        local common, covered = #key, NONE
        secret:reset()
        if r.listener == "forwarded" then
            put(key, get("headgate_best_host") or "")
            put(key, get("headgate_port") or "")
        end
        if r.listener ~= "http" then
            r.append(secret, "ssl_client_fingerprint", ANY_LENGTH)
        end
        if conf.rewrites then
            put(key, get("uri"))
            put(key, get("args") or "")
            put(key, match(get("hg_pool"), "/.*") or "")
        end
        if before then
            covered = not r.unnamed and put_user(conf, r, before, vouched)
        end
        if not covered or not put_headers(conf, r, covered, known, vouched) then
            return nil
        end
        if #secret > 0 then
            key:put("\n", pdk.sign(secret))
        end
        return #key > common and crc32(key) or ""
    end

    --- @tparam number|nil generation of the URL
    -- @return the key, a string or a string.buffer
    function self.finish(generation)
        key:put("\n", generation or "")
        -- The query of a user's request may hold the credential.
        return #secret == 0 and #key <= LONGEST_KEY and key or pdk.sign(key)
    end

    return self
end

return _M

-- Tests the parts of the response cache: how long a response stays fresh, which queries carry secrets, which URL a write invalidates,
-- when the disk has room, and how the cache is divided among namespaces.
local buffer = require "string.buffer"
local fixture = require "spec.support.fixture"
local freshness = require "headgate.filter.cache.freshness"
local location = require "headgate.filter.cache.location"
local query = require "headgate.filter.cache.query"
local store = require "headgate.filter.cache.store"
local zones = require "headgate.filter.cache.zones"

describe("freshness", function()
    local NOW = 1000000
    local POLICY = { ttl = 300, stale = 60, staleIfError = 600 } -- the route's defaults in seconds
    local NO_DEFAULTS = {}

    --- Return a list of three durations in seconds: how long the response stays fresh, its stale-while-revalidate and its stale-if-error.
    -- Return nil if the response is not stored.
    local function lifetimes(response, policy)
        response.status = response.status or 200
        response.age = response.age or 0
        local fresh_until, stale_while_revalidate, stale_if_error = freshness.of(policy or POLICY, response, NOW)
        return fresh_until and { fresh_until - NOW, stale_while_revalidate, stale_if_error }
    end

    it("uses the policy's defaults for a response without a lifetime", function()
        assert.same({ 300, 60, 600 }, lifetimes({}))
        assert.same({ 300, 60, 600 }, lifetimes({ status = 404, cache_control = "public", age = 900 })) -- Age does not shorten the ttl
        assert.is_nil(lifetimes({ status = 302 }))
        assert.is_nil(lifetimes({ status = 500 }))
        assert.is_nil(lifetimes({ validator = "x" }, NO_DEFAULTS))
    end)

    it("gives no ttl to the 404 of a HEAD request", function()
        assert.is_nil(lifetimes({ status = 404, is_head_request = true }))
        assert.same({ 10, 60, 600 }, lifetimes({ status = 404, is_head_request = true, cache_control = "max-age=10" }))
        assert.same({ 300, 60, 600 }, lifetimes({ is_head_request = true }))
    end)

    it("prefers the backend's lifetime, minus the response's age", function()
        assert.same({ 10, 60, 600 }, lifetimes({ status = 302, cache_control = "Max-Age=10" }))
        assert.same({ 15, 60, 600 }, lifetimes({ cache_control = 'max-age=10, s-maxage="20"', age = 5 }))
        -- Text within a quoted value is not a directive.
        assert.same({ 10, 0, 0 }, lifetimes({ cache_control = 'x="max-age=99", max-age=10' }, NO_DEFAULTS))
        assert.same({ 10, 1, 2 },
            lifetimes({ cache_control = "max-age=10,stale-while-revalidate=1, stale-if-error=2" }))
        assert.same({ 10, 0, 0 }, lifetimes({ cache_control = "max-age=10, must-revalidate" }))
        -- Without max-age, the response is fresh until Expires.
        assert.same({ 20, 0, 0 }, lifetimes({ expires = NOW + 20, date = NOW - 50 }, NO_DEFAULTS))
        -- A revalidated response gets its whole lifetime again: the 70 seconds from Date to Expires.
        assert.same({ 70, 0, 0 },
            lifetimes({ expires = NOW + 20, date = NOW - 50, revalidated = true }, NO_DEFAULTS))
    end)

    it("stores an already stale response only if it can be revalidated", function()
        for _, control in ipairs({ "no-cache", "max-age=0", "max-age=x", "no-cache,max-age=9" }) do
            assert.is_nil(lifetimes({ cache_control = control }))
            assert.same({ -1, 0, 0 }, lifetimes({ cache_control = control, validator = "x" })) -- -1: stale from the start
        end
        assert.is_nil(lifetimes({ expires = 0 }))
    end)

    it("stores nothing that is meant for one client", function()
        for _, response in ipairs({
            -- "private" and "no-store" count even in a malformed header.
            { cache_control = "max-age=9, Private" }, { cache_control = 'x=", no-store, y="' },
            { set_cookie = "a=b" }, { vary = "Accept, *" },
            -- The backend sees the proxy's X-Forwarded-For, but nginx would store the variant under the value that the client sent.
            { vary = "X-Forwarded-For" },
            { vary = ("x"):rep(129) }, -- one byte more than nginx can store
            { content_encoding = "gzip", accept_encoding = "br, gzip" }, -- compressed without Vary
        }) do
            assert.is_nil(lifetimes(response))
        end
        assert.truthy(lifetimes({ content_encoding = "gzip", accept_encoding = "gzip", vary = "Accept-Encoding" }))
    end)
end)

describe("query", function()
    -- The buffer continues with the parameter "sig" after the URL's end, so the tests fail if query.kind reads past the length.
    local function kind(url)
        local text = buffer.new():put(url, "&sig=beyond-the-end")
        return query.kind(text:ref(), #url)
    end

    it("finds the signatures of signed links", function()
        for _, parameters in ipairs({
            "X-Amz-Date=1&X-Amz-Expires=3&X-Amz-Signature=ab", "AWSAccessKeyId=a&Signature=b",
            "X-Goog-Signature=a", "sv=1&se=2&sig=a", "temp_url_sig=a", "md5=a&expires=1",
            "token=a&hmac=b", "a&&%73ig", "hdnts=exp=1~hmac=a", -- "%73ig" is an encoded "sig"
        }) do
            assert.equal(query.SIGNATURE, kind("/file?" .. parameters), parameters)
        end
    end)

    it("finds credentials", function()
        for _, name in ipairs({ "access_token", "apiKey", "__token__", "user%5Bpassword%5D" }) do
            assert.equal(query.CREDENTIAL, kind("/?page=2&" .. name .. "=a&size=9"), name)
        end
    end)

    it("looks at neither paths, values nor the beginning of a name", function()
        for _, url in ipairs({
            "/token", "/a&sig=1", "/?", "/?&", "/?=", "/?q=signature", "/?next=/a?sig=1",
            "/?keyword=a&author=b&design=c&export=d", "/?" .. ("a"):rep(9000),
        }) do
            assert.equal(query.PLAIN, kind(url), url)
        end
    end)

    it("stays correct with more names than it remembers", function()
        -- The module caches its verdict for a limited number of names. Each URL here adds two new names: a harmless one such as "a7", and
        -- that of a credential, such as "7key".
        for i = 1, 3000 do
            assert.equal(query.CREDENTIAL, kind("/?a" .. i .. "&" .. i .. "key"))
        end
    end)
end)

describe("location", function()
    local function resolve(reference, authority)
        return location.resolve(reference, authority or "shop.test", "/a/b/c?d")
    end

    it("resolves references to the same host", function()
        for reference, target in pairs({
            ["/x?y#z"] = "/x?y", ["x"] = "/a/b/x", ["../x/."] = "/a/x/", ["../../../x"] = "/x",
            ["?y"] = "/a/b/c?y", ["#z"] = "/a/b/c?d", ["/v2/sha256:1"] = "/v2/sha256:1",
            ["HTTP://Shop.test:80/X"] = "/X", ["https://shop.test?y"] = "/?y",
            ["//shop.test"] = "/", ["/x//y/"] = "/x//y/",
        }) do
            assert.equal(target, resolve(reference), reference)
        end
        assert.equal("/x", resolve("http://shop.test:8080/x", "shop.test:8080"))
    end)

    it("leaves other hosts alone", function()
        for _, reference in ipairs({
            "https://other.test/x", "//other.test", "http://shop.test:81/", "ftp://shop.test/",
            "http://shop.test@other.test/", "mailto:a@shop.test",
        }) do
            assert.is_nil(resolve(reference), reference)
        end
    end)
end)

describe("store", function()
    local MIB, GIB = 2 ^ 20, 2 ^ 30
    local DISK_WITH_ROOM = { free_above_reserve = 4 * MIB, free = GIB }
    local DISK_IN_RESERVE = { free_above_reserve = -1, free = GIB }
    local FULL_DISK = { free_above_reserve = -1, free = 0 }
    local UNKNOWN_LENGTH = nil

    local function is_stored(content_length, disk, content_type)
        local stored = false
        local variables = { upstream_http_content_length = content_length, upstream_http_content_type = content_type or "text/html" }
        local response_store = store.new({
            ngx = { status = 200, header = {}, time = os.time }, now = os.time,
            get = function(name) return variables[name] end,
            cache = {
                space = 4 * GIB, small_bytes = MIB,
                free = function() return disk.free_above_reserve, disk.free end,
                watch = function() return true end,
                keep = function() stored = true end,
            },
        })
        local request_state = { variant = "a", conf = { ttl = 60, stale = 0, staleIfError = 0 } }
        response_store.on_response(request_state, "MISS")
        return stored
    end

    it("lets only small responses use the disk's reserve", function()
        -- A response is small if it has at most 1 MiB. A response of unknown length counts as small until it has grown beyond that.
        assert.is_true(is_stored(2 * MIB, DISK_WITH_ROOM))
        assert.is_false(is_stored(2 * MIB, DISK_IN_RESERVE))
        assert.is_true(is_stored(10, DISK_IN_RESERVE))
        assert.is_true(is_stored(UNKNOWN_LENGTH, DISK_IN_RESERVE))
    end)

    it("stores a response without a length only if its type is rarely large", function()
        for _, content_type in ipairs({ "Text/HTML;a=b", "application/x-javascript", "image/svg+xml", "application/font-woff" }) do
            assert.is_true(is_stored(UNKNOWN_LENGTH, DISK_WITH_ROOM, content_type), content_type)
        end
        for _, content_type in ipairs({
            "", "video/mp4", "application/pdf", "application/x-ndjson", "application/stream+json", "application/json; stream=watch",
            "application/grpc+json", "application/octet-stream; was=text/json",
        }) do
            assert.is_false(is_stored(UNKNOWN_LENGTH, DISK_WITH_ROOM, content_type), content_type)
            assert.is_true(is_stored(10, DISK_WITH_ROOM, content_type), content_type)
        end
    end)

    it("stores nothing on a full disk", function()
        assert.is_false(is_stored(10, FULL_DISK))
        assert.is_false(is_stored(UNKNOWN_LENGTH, FULL_DISK))
    end)
end)

describe("zones", function()
    local URLS = 2048
    local dict, now

    -- An arbitrary string hash that stands in for CRC-32.
    local function hash(name)
        local sum = 7
        for i = 1, #name do
            sum = (sum * 1021 + name:byte(i)) % 1000003
        end
        return sum
    end

    local function new_worker()
        return zones.new({ dict = dict, now = function() return now end, crc32 = hash })
    end

    local function distribute_urls(zone_map, namespace)
        local url_count_by_zone, count = {}, 0
        for url = 1, URLS do
            local zone = zone_map:of(namespace, url)
            if not url_count_by_zone[zone] then
                url_count_by_zone[zone] = 0
                count = count + 1
            end
            url_count_by_zone[zone] = url_count_by_zone[zone] + 1
        end
        return url_count_by_zone, count
    end

    local function add_namespaces(count)
        local zone_map = new_worker()
        for i = 1, count do
            zone_map:of("team" .. i, 0)
        end
        return zone_map
    end

    before_each(function()
        now = 5
        dict = fixture.dict()
        dict.set = dict.safe_set
    end)

    it("gives each namespace an equal number of zones of its own, in each worker", function()
        for _, count in ipairs({ 1, 2, 5, 64 }) do
            local zone_map = add_namespaces(count)
            local other_worker = new_worker()
            local owner_by_zone = {}
            for i = 1, count do
                local url_count_by_zone, zone_count = distribute_urls(zone_map, "team" .. i)
                local equal_share = zones.COUNT / count -- 12.8 for five namespaces, which get 12 or 13 zones each
                assert.is_true(math.abs(zone_count - equal_share) < 1)
                assert.same(url_count_by_zone, (distribute_urls(other_worker, "team" .. i)))
                for zone, n in pairs(url_count_by_zone) do
                    assert.is_nil(owner_by_zone[zone])
                    assert.is_true(n < 1.5 * URLS / zone_count)
                    owner_by_zone[zone] = i
                end
            end
        end
    end)

    it("lets more namespaces than zones share them", function()
        local _, zone_count = distribute_urls(add_namespaces(100), "team99")
        assert.equal(1, zone_count)
    end)

    it("does not move a URL if its namespace still owns the URL's zone", function()
        local zone_map, old_zone_by_url = add_namespaces(1), {}
        for url = 1, URLS do
            old_zone_by_url[url] = zone_map:of("team1", url)
        end
        add_namespaces(2) -- adds team2, which takes half of the zones from team1
        now = now + 1 -- a worker notices new namespaces after one second
        local owned_zones, count = distribute_urls(zone_map, "team1")
        assert.equal(zones.COUNT / 2, count)
        for url = 1, URLS do
            local still_owns_zone = owned_zones[old_zone_by_url[url]] ~= nil
            local url_stayed = zone_map:of("team1", url) == old_zone_by_url[url]
            assert.equal(still_owns_zone, url_stayed)
        end
    end)

    it("reassigns the zones of a namespace that has been idle for a day", function()
        local zone_map = add_namespaces(2)
        now = now + 86400
        local _, zone_count = distribute_urls(zone_map, "team1")
        assert.equal(zones.COUNT, zone_count)
    end)
end)

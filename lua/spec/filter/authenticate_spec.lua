local ffi = require "ffi"
require "spec.support.openssl"
local authenticate = require "headgate.filter.authenticate.handler"
local consumers = require "headgate.filter.authenticate.apikey.consumers"
local crypto = require "headgate.pdk.crypto"
local run_filter = require "spec.support.filter"

local function big_endian_32(number)
    local swapped = ffi.new("int32_t[1]", bit.bswap(number))
    return ffi.string(swapped, 4)
end

--- Build a page (one shard of the API key table) in which each consumer has the key "key-NAME". For { "ann", "bob" }, a page holds
-- the names "ann bob " and two sorted records. Bob's record is the SHA-256 of "key-bob", followed by 4, the offset of his name.
local function build_page(names)
    local records = {}
    local name_list = ""
    for i, name in ipairs(names) do
        local offset = big_endian_32(#name_list)
        records[i] = crypto.digest("sha256", "key-" .. name) .. offset
        name_list = name_list .. name .. " "
    end
    table.sort(records)
    _G.ngx = { decode_base64 = function(bytes) return bytes end } -- the test passes raw bytes instead of base64
    return consumers.build({ digests = table.concat(records), names = name_list })
end

local function api_key(header, page_name)
    return { apikey = { from = header, issuer = "a/" .. page_name, pages = { page_name } } }
end

-- The policy "a/set-user" makes the authenticated user visible in X-User, for each policy that lists it in `heirs`.
local function send_request(policies, headers)
    local filters = {
        authenticate = { list = policies },
        forward = { list = { { policy = "a/set-user", headers = { { "X-User", "sub" } } } } },
    }
    local pages = { staff = build_page({ "ann" }), guests = build_page({ "bob" }) }
    local client_request = { sent = headers, objects = pages }
    return run_filter(filters, client_request)
end

local function assert_backend_receives(expected_headers, result)
    assert.is_truthy(result.backend)
    assert.same(expected_headers, result.sent)
end

local function assert_rejected(expected_status, result)
    assert.is_nil(result.backend)
    assert.equal(expected_status, result.status)
end

describe("consumers", function()
    it("are found in pages of any size", function()
        -- In round n, the page holds the consumers c1 to cN. It must find all of them, and not the consumer that is added next.
        local names = {}
        for n = 0, 40 do
            local page = build_page(names)
            for i = 1, n do
                assert.equal(names[i], consumers.find(page, crypto.digest("sha256", "key-c" .. i)))
            end
            local next_name = "c" .. (n + 1)
            assert.is_nil(consumers.find(page, crypto.digest("sha256", "key-" .. next_name)))
            names[n + 1] = next_name
        end
    end)
end)

describe("a digest", function()
    it("does not match another digest with the same prefix", function()
        local function digest(last) return ("a"):rep(31) .. last end
        _G.ngx = { decode_base64 = function(bytes) return bytes end }
        local ann_record = digest("1") .. big_endian_32(0)
        local bob_record = digest("3") .. big_endian_32(#"ann ")
        local page = consumers.build({ digests = ann_record .. bob_record, names = "ann bob " })
        assert.equal("bob", consumers.find(page, digest("3")))
        assert.is_nil(consumers.find(page, digest("2")))
    end)
end)

describe("authenticate", function()
    local function policy_with_two_methods()
        return { { policy = "a/p", heirs = { "a/set-user" }, methods = {
            api_key("X-Key", "staff"), api_key("Authorization", "guests"),
        } } }
    end

    it("accepts any one method of a policy, and hides the key from the backend", function()
        -- The filter always removes X-Key, but removes Authorization only if that header holds a known key. Authorization holds no known
        -- key, so it may be meant for the backend, and is passed on.
        local result = send_request(policy_with_two_methods(), { ["x-key"] = "key-ann", authorization = "Bearer other" })
        assert_backend_receives({ ["x-user"] = "ann", authorization = "Bearer other" }, result)

        -- The second method accepts bob, despite the lower-case scheme and the extra space.
        result = send_request(policy_with_two_methods(), { ["x-key"] = "key-bob", authorization = "bearer  key-bob" })
        assert_backend_receives({ ["x-user"] = "bob" }, result)

        -- Bob is a guest, so his key is not valid in X-Key. The header is removed all the same.
        result = send_request(policy_with_two_methods(), { ["x-key"] = "key-bob" })
        assert_rejected(401, result)
        assert.same({}, result.sent)
    end)

    it("needs all policies, unless one exempts the request", function()
        local function two_policies(except)
            return {
                { policy = "a/outer", methods = { api_key("X-Guest", "guests") } },
                { policy = "a/p", heirs = { "a/set-user" }, except = except,
                    methods = { api_key("X-Key", "staff") } },
            }
        end
        assert_rejected(401, send_request(two_policies(), { ["x-key"] = "key-ann" }))
        assert_rejected(401, send_request(two_policies(), { ["x-guest"] = "key-bob" }))
        local both_keys = { ["x-guest"] = "key-bob", ["x-key"] = "key-ann" }
        assert_backend_receives({ ["x-user"] = "ann" }, send_request(two_policies(), both_keys))

        -- The policy "a/p" exempts the path prefix /a, and so authenticates nobody for GET /a/b. X-User takes its value only from "a/p".
        -- It must therefore stay unset, although "a/outer" has accepted bob.
        local exempt_paths = { { path = "/a" } }
        assert_backend_receives({}, send_request(two_policies(exempt_paths), { ["x-guest"] = "key-bob" }))
    end)

    it("fails closed if the consumers are missing or the method is unknown", function()
        -- No page has the name "missing". Bob's key is not in "staff", but it might be in that page. So the status is 503 and not 401.
        local methods = { api_key("X-Key", "missing"), api_key("X-Key", "staff") }
        assert_rejected(503, send_request({ { policy = "a/p", methods = methods } }, { ["x-key"] = "key-bob" }))
        assert.error_matches(function()
            send_request({ { policy = "a/p", methods = { { future_method = {} } } } }, {})
        end, "unknown method")
    end)

    it("returns one fingerprint for each policy", function()
        local policies = { { policy = "a/p" }, { policy = "a/q" } }
        -- The router compares fingerprints to tell whether two routes enforce the same checks.
        local function fingerprint(entry) return entry.policy end
        local route = {}
        assert.same({ "a/p", "a/q" }, { authenticate.checks({ list = policies }, route, fingerprint) })
    end)
end)

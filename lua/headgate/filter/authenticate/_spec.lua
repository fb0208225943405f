local ffi = require "ffi"
require "spec.support.openssl"
local authenticate = require "headgate.filter.authenticate.handler"
local consumers = require "headgate.filter.authenticate.apikey.consumers"
local crypto = require "headgate.pdk.crypto"
local run_filter = require "spec.support.filter"

-- A route can have several authentication policies, and a request must pass all of them. Each policy has a name such as "a/p"
-- (namespace/name) and a list of methods, of which one must succeed. A consumer is the named owner of an API key.
-- A policy's `heirs` are other policies that authenticate nobody themselves, and use the identity that this policy has established.

local function big_endian_32(number)
    local swapped = ffi.new("int32_t[1]", bit.bswap(number))
    return ffi.string(swapped, 4)
end

--- Build a page (one shard of the API key table) in which each consumer has the key "key-NAME". A record is the SHA-256 of the key,
-- followed by the big-endian offset of the consumer's name in a space-separated list.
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

-- Configure a method that reads an API key from a header and looks it up in the named page.
local function api_key(header, page_name)
    return { apikey = { from = header, issuer = "a/" .. page_name, pages = { page_name } } }
end

-- Send a request through the given policies. The page "staff" holds ann, and "guests" holds bob. The policy "a/heir" sets X-User to
-- the user of whichever policy lists it under `heirs`. The first result is the headers that the backend received, or the status if the
-- request was rejected. The second result is the whole outcome, in which `sent` holds the request headers after filtering.
-- Callers put the call in parentheses to keep only the first result.
local function send_request(policies, headers)
    local result = run_filter({
        authenticate = { list = policies },
        forward = { list = { { policy = "a/heir", headers = { { "X-User", "sub" } } } } }, -- the claim "sub" is the user's name
    }, { sent = headers, objects = { staff = build_page({ "ann" }), guests = build_page({ "bob" }) } })
    if result.backend then
        return result.sent, result
    end
    return result.status, result
end

describe("consumers", function()
    it("are found in pages of any size", function()
        local names = {}
        for n = 0, 40 do
            local built = build_page(names)
            for i = 1, n do
                assert.equal(names[i], consumers.find(built, crypto.digest("sha256", "key-c" .. i)))
            end
            local next_name = "c" .. (n + 1)
            assert.is_nil(consumers.find(built, crypto.digest("sha256", "key-" .. next_name)))
            names[n + 1] = next_name
        end
    end)
end)

describe("a digest", function()
    it("does not match another digest with the same prefix", function()
        local function digest(last) return ("a"):rep(31) .. last end
        _G.ngx = { decode_base64 = function(bytes) return bytes end }
        local built = consumers.build({
            digests = digest("1") .. big_endian_32(0) .. digest("3") .. big_endian_32(#"ann "), names = "ann bob ",
        })
        assert.equal("bob", consumers.find(built, digest("3")))
        assert.is_nil(consumers.find(built, digest("2")))
    end)
end)

describe("authenticate", function()
    local function policy_with_two_methods()
        return { { policy = "a/p", heirs = { "a/heir" }, methods = {
            api_key("X-Key", "staff"), api_key("Authorization", "guests"),
        } } }
    end

    it("accepts any one method of a policy, and hides the key from the backend", function()
        assert.same({ ["x-user"] = "ann", authorization = "Bearer other" },
            (send_request(policy_with_two_methods(), { ["x-key"] = "key-ann", authorization = "Bearer other" })))
        assert.same({ ["x-user"] = "bob" },
            (send_request(policy_with_two_methods(), { ["x-key"] = "key-bob", authorization = "bearer  key-bob" })))
        local status, result = send_request(policy_with_two_methods(), { ["x-key"] = "key-bob" })
        assert.equal(401, status, "bob is a guest, so his key is not valid in X-Key")
        assert.same({}, result.sent)
    end)

    it("needs all policies, unless one exempts the request", function()
        local function two_policies(except)
            return {
                { policy = "a/outer", methods = { api_key("X-Guest", "guests") } },
                { policy = "a/p", heirs = { "a/heir" }, except = except,
                    methods = { api_key("X-Key", "staff") } },
            }
        end
        assert.equal(401, (send_request(two_policies(), { ["x-key"] = "key-ann" })))
        assert.equal(401, (send_request(two_policies(), { ["x-guest"] = "key-bob" })))
        assert.same({ ["x-user"] = "ann" },
            (send_request(two_policies(), { ["x-guest"] = "key-bob", ["x-key"] = "key-ann" })))
        -- The request's path is /a/b, so it is exempt from the policy a/p, and X-User stays unset. It must not fall back to the user
        -- of a/outer.
        assert.same({}, (send_request(two_policies({ { path = "/a" } }), { ["x-guest"] = "key-bob" })))
    end)

    it("fails closed if the consumers are missing or the method is unknown", function()
        assert.equal(503, (send_request({ { policy = "a/p", methods = {
            api_key("X-Key", "missing"), api_key("X-Key", "staff"),
        } } }, { ["x-key"] = "key-bob" })))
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

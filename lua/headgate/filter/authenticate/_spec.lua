local ffi = require "ffi"
require "spec.support.openssl"
local authenticate = require "headgate.filter.authenticate.handler"
local consumers = require "headgate.filter.authenticate.apikey.consumers"
local crypto = require "headgate.pdk.crypto"
local run = require "spec.support.filter"

--- A page of consumers, each of which has the key "key-NAME".
local function page(names)
    local records, text = {}, ""
    for i, name in ipairs(names) do
        local offset = ffi.string(ffi.new("int32_t[1]", bit.bswap(#text)), 4)
        records[i], text = crypto.digest("sha256", "key-" .. name) .. offset, text .. name .. " "
    end
    table.sort(records)
    _G.ngx = { decode_base64 = function(bytes) return bytes end }
    return consumers.build({ digests = table.concat(records), names = text })
end

local function api_key(from, pages)
    return { apikey = { from = from, issuer = "a/" .. pages, pages = { pages } } }
end

local function ask(list, sent)
    local seen = run({
        authenticate = { list = list },
        forward = { list = { { policy = "a/heir", headers = { { "X-User", "sub" } } } } },
    }, { sent = sent, objects = { staff = page({ "ann" }), guests = page({ "bob" }) } })
    return seen.backend and seen.sent or seen.status, seen
end

describe("consumers", function()
    it("are found in pages of any size", function()
        local names = {}
        for n = 0, 40 do
            local built = page(names)
            for i = 1, n + 1 do
                assert.equal(names[i], consumers.find(built, crypto.digest("sha256", "key-c" .. i)))
            end
            names[n + 1] = "c" .. n + 1
        end
    end)
end)

describe("a digest", function()
    it("is not taken for one that begins alike", function()
        local function digest(last) return ("a"):rep(31) .. last end
        _G.ngx = { decode_base64 = function(bytes) return bytes end }
        local built = consumers.build({
            digests = digest("1") .. "\0\0\0\0" .. digest("3") .. "\0\0\0\4", names = "ann bob ",
        })
        assert.equal("bob", consumers.find(built, digest("3")))
        assert.is_nil(consumers.find(built, digest("2")))
    end)
end)

describe("authenticate", function()
    local function either()
        return { { policy = "a/p", heirs = { "a/heir" }, methods = {
            api_key("X-Key", "staff"), api_key("Authorization", "guests"),
        } } }
    end

    it("needs one method of a policy, and removes the key", function()
        assert.same({ ["x-user"] = "ann", authorization = "Bearer other" },
            (ask(either(), { ["x-key"] = "key-ann", authorization = "Bearer other" })))
        assert.same({ ["x-user"] = "bob" },
            (ask(either(), { ["x-key"] = "key-bob", authorization = "bearer  key-bob" })))
        local status, seen = ask(either(), { ["x-key"] = "key-bob" })
        assert.same({ 401, {} }, { status, seen.sent })
    end)

    it("needs all policies, unless one exempts the request", function()
        local function both(except)
            return {
                { policy = "a/outer", methods = { api_key("X-Guest", "guests") } },
                { policy = "a/p", heirs = { "a/heir" }, except = except,
                    methods = { api_key("X-Key", "staff") } },
            }
        end
        assert.equal(401, (ask(both(), { ["x-key"] = "key-ann" })))
        assert.equal(401, (ask(both(), { ["x-guest"] = "key-bob" })))
        assert.same({ ["x-user"] = "ann" },
            (ask(both(), { ["x-guest"] = "key-bob", ["x-key"] = "key-ann" })))
        -- The claims of the outer policy do not stand in for those of the exempt one.
        assert.same({}, (ask(both({ { path = "/a" } }), { ["x-guest"] = "key-bob" })))
    end)

    it("closes without its consumers, and for a method that it does not know", function()
        assert.equal(503, (ask({ { policy = "a/p", methods = {
            api_key("X-Key", "missing"), api_key("X-Key", "staff"),
        } } }, { ["x-key"] = "key-bob" })))
        assert.error_matches(function()
            ask({ { policy = "a/p", methods = { { later = {} } } } }, {})
        end, "unknown method")
    end)

    it("counts each policy as a check", function()
        local list = { { policy = "a/p" }, { policy = "a/q" } }
        assert.same({ "a/p", "a/q" },
            { authenticate.checks({ list = list }, {}, function(e) return e.policy end) })
    end)
end)

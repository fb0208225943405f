local run_filter = require "spec.support.filter"

describe("clients", function()
    -- A list holds the boundaries of its ranges, so { 0 } is a single range that starts at 0.0.0.0 and never ends.
    local lists = { all = { ipv4 = { 0 }, ipv6 = {} }, none = { ipv4 = {}, ipv6 = {} } }

    -- `country` is the client's country code, false if GeoIP does not know the client, or nil if there is no GeoIP database.
    local function status(country, ...)
        local list = { ... }
        for _, entry in ipairs(list) do
            entry.policy = "n/p"
        end
        local result = run_filter({ clients = { list = list } }, { objects = lists, country = country })
        return result.status or 200
    end

    it("admits by address or country, and lets deny win", function()
        assert.equal(200, status(nil, { allow = { addresses = "all" } }))
        assert.equal(403, status(nil, { allow = { addresses = "none" } }))
        assert.equal(200, status("AT", { allow = { addresses = "none", countries = "AT DE" } }))
        assert.equal(403, status("TD", { allow = { countries = "AT DE" } })) -- "T D" must not match across two codes
        assert.equal(403, status("DE", { allow = { all = true }, deny = { countries = "DE" } }))
    end)

    it("matches no country list for a client IP without a country", function()
        assert.equal(403, status(false, { allow = { countries = "DE" } }))
        assert.equal(200, status(false, { deny = { countries = "DE" } }))
    end)

    it("requires all policies to admit", function()
        assert.equal(403, status(nil, { allow = { all = true } }, { deny = { addresses = "all" } }))
    end)

    it("fails closed if the IP list or the GeoIP database is missing", function()
        assert.equal(503, status(nil, { deny = { addresses = "missing" } }))
        assert.equal(503, status(nil, { deny = { countries = "DE" } }))
    end)
end)

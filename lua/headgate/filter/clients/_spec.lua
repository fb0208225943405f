local run = require "spec.support.filter"

describe("clients", function()
    local lists = { all = { ipv4 = { 0 }, ipv6 = {} }, none = { ipv4 = {}, ipv6 = {} } }

    local function status(country, ...)
        local list = { ... }
        for _, entry in ipairs(list) do
            entry.policy = "n/p"
        end
        local seen = run({ clients = { list = list } }, { objects = lists, country = country })
        return seen.status or 200
    end

    it("admits by address or country, and lets deny win", function()
        assert.equal(200, status(nil, { allow = { addresses = "all" } }))
        assert.equal(403, status(nil, { allow = { addresses = "none" } }))
        assert.equal(200, status("AT", { allow = { addresses = "none", countries = "AT DE" } }))
        assert.equal(403, status("TD", { allow = { countries = "AT DE" } }))
        assert.equal(403, status("DE", { allow = { all = true }, deny = { countries = "DE" } }))
    end)

    it("counts an address without a country as in none", function()
        assert.equal(403, status(false, { allow = { countries = "DE" } }))
        assert.equal(200, status(false, { deny = { countries = "DE" } }))
    end)

    it("requires all policies to admit", function()
        assert.equal(403, status(nil, { allow = { all = true } }, { deny = { addresses = "all" } }))
    end)

    it("closes without its list or the database", function()
        assert.equal(503, status(nil, { deny = { addresses = "missing" } }))
        assert.equal(503, status(nil, { deny = { countries = "DE" } }))
    end)
end)

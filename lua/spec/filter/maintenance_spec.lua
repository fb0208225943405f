local run = require "spec.support.filter"

describe("maintenance", function()
    local function status(...)
        local list = {}
        for i, name in ipairs({ ... }) do
            list[i] = { policy = "n/p", bypass = name and { addresses = name } or nil }
        end
        -- An IP list holds the boundaries of its ranges, so { 0 } is one range from 0.0.0.0 to the end.
        local lists = { all = { ipv4 = { 0 }, ipv6 = {} }, none = { ipv4 = {}, ipv6 = {} } }
        return run({ maintenance = { list = list } }, { objects = lists }).status or 200
    end

    it("responds with 503 unless the client may bypass it in every policy", function()
        assert.equal(503, status(false))
        assert.equal(200, status("all"))
        assert.equal(503, status("none"))
        assert.equal(503, status("missing"))
        assert.equal(503, status("all", "none"))
    end)
end)

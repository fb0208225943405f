local run = require "spec.support.filter"

describe("maintenance", function()
    -- Return the status of a request. Each argument adds a policy in maintenance mode, and names its bypass IP list: "all" contains
    -- the client, "none" is empty, and "missing" does not exist. false means that the policy has no bypass.
    local function status(...)
        local list = {}
        for i, name in ipairs({ ... }) do
            list[i] = { policy = "n/p", bypass = name and { addresses = name } or nil }
        end
        local lists = { all = { ipv4 = { 0 }, ipv6 = {} }, none = { ipv4 = {}, ipv6 = {} } }
        return run({ maintenance = { list = list } }, { objects = lists }).status or 200
    end

    it("responds with 503 unless the client may bypass it in every policy", function()
        assert.same({ 503, 200, 503, 503, 503 },
            { status(false), status("all"), status("none"), status("missing"),
                status("all", "none") })
    end)
end)

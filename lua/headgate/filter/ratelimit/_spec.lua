local run = require "spec.support.filter"

describe("ratelimit", function()
    local function status(requests, exempt)
        local everybody = { ipv4 = { 0 }, ipv6 = {} }
        return run({ limits = { zone = "z", perSecond = 2, burst = 1, exempt = exempt } },
            { requests = requests, objects = { everybody = everybody } }).status or 200
    end

    it("refuses what exceeds the burst, unless the client is exempt", function()
        assert.same({ 200, 503, 200, 503 },
            { status(3), status(4), status(4, "everybody"), status(4, "missing") })
    end)
end)

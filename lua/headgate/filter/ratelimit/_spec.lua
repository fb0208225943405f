local run = require "spec.support.filter"

describe("ratelimit", function()
    -- Send that many requests at once, and return the last status. A rate of 2 per second with a burst multiplier of 1 allows 1 + 2
    -- requests. `exempt` names a list of exempt client IPs: "everybody" contains all, and "missing" does not exist.
    local function last_status(requests, exempt)
        local everybody = { ipv4 = { 0 }, ipv6 = {} }
        return run({ limits = { zone = "z", perSecond = 2, burst = 1, exempt = exempt } },
            { requests = requests, objects = { everybody = everybody } }).status or 200
    end

    it("rejects requests that exceed the burst, unless the client is exempt", function()
        assert.same({ 200, 503, 200, 503 },
            { last_status(3), last_status(4), last_status(4, "everybody"), last_status(4, "missing") })
    end)
end)

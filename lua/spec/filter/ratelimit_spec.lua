local run = require "spec.support.filter"

describe("ratelimit", function()
    -- The limit is 2 requests per second, with a burst of 1 times that rate. So the first request and a burst of two more are allowed.
    local function last_status(requests, exempt)
        -- An IP list holds the boundaries of its ranges. { 0 } begins a range at 0.0.0.0 and never ends it.
        local everybody = { ipv4 = { 0 }, ipv6 = {} }
        local filters = { limits = { zone = "z", perSecond = 2, burst = 1, exempt = exempt } }
        local result = run(filters, { requests = requests, objects = { everybody = everybody } })
        return result.status or 200
    end

    it("rejects requests that exceed the burst, unless the client is exempt", function()
        assert.equal(200, last_status(3))
        assert.equal(503, last_status(4))
        assert.equal(200, last_status(4, "everybody"))
        assert.equal(503, last_status(4, "missing"))
    end)
end)

local run = require "spec.support.filter"

describe("ratelimit", function()
    -- Send `requests` requests at once, and return the status of the last one. The limit is 2 requests per second, with a burst of 1 times
    -- that rate. So the first request and a burst of two more are allowed.
    --
    -- `exempt` names an IP list whose clients are exempt from the limit. The list "everybody" has all IPv4 addresses, and the list
    -- "missing" does not exist.
    local function last_status(requests, exempt)
        -- An IP list holds the boundaries of its ranges. { 0 } begins a range at 0.0.0.0 and never ends it.
        local everybody = { ipv4 = { 0 }, ipv6 = {} }
        local filters = { limits = { zone = "z", perSecond = 2, burst = 1, exempt = exempt } }
        local result = run(filters, { requests = requests, objects = { everybody = everybody } })
        return result.status or 200 -- there is a status only if a filter has responded
    end

    it("rejects requests that exceed the burst, unless the client is exempt", function()
        assert.equal(200, last_status(3))
        assert.equal(503, last_status(4))
        assert.equal(200, last_status(4, "everybody"))
        assert.equal(503, last_status(4, "missing"))
    end)
end)

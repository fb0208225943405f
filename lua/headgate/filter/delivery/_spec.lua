local run_filter = require "spec.support.filter"

-- The delivery filter passes a route's timeouts, retries and backend TLS settings to the load balancer. The tests replace the balancer
-- (builtin.tries) with stubs.
describe("delivery", function()
    it("gives the balancer the timeouts and retries of the route", function()
        local received
        run_filter({ delivery = { requestMs = 2000, attempts = 3, codes = { 500, 503 } } },
            { builtin = { tries = { begin = function(policy) received = policy end } } })
        -- The total timeout is converted to seconds, and the statuses to retry become one string.
        assert.same({ 2, 3, " 500 503 " }, { received.total, received.retries, received.codes })
    end)

    it("answers 503 if the TLS settings are missing", function()
        local function return_nil() end
        local builtin = {
            tries = { secure = return_nil }, backend_tls = { get = return_nil }, upstream = return_nil,
        }
        assert.equal(503, run_filter({ delivery = { tls = "gone" } }, { builtin = builtin }).status)
    end)
end)

local run_filter = require "spec.support.filter"

-- The delivery filter passes a route's timeouts, retries and backend TLS settings to the load balancer. The tests replace the balancer
-- (builtin.tries) with stubs. run_filter(configuration, options) sends one request through the filter on a fake nginx, and returns the
-- outcome. options.builtin replaces the gateway's internal modules that the filter calls.
describe("delivery", function()
    it("gives the balancer the timeouts and retries of the route", function()
        local received
        local balancer = { begin = function(policy) received = policy end }
        run_filter({ delivery = { requestMs = 2000, attempts = 3, codes = { 500, 503 } } }, { builtin = { tries = balancer } })
        -- The total timeout is converted to seconds, and the statuses to retry become one string.
        assert.equal(2, received.total)
        assert.equal(3, received.retries)
        assert.equal(" 500 503 ", received.codes)
    end)

    it("answers 503 if the TLS settings are missing", function()
        -- The route refers to TLS settings with the ID "gone", which backend_tls.get does not find.
        local function return_nil() end
        local builtin = {
            tries = { secure = return_nil }, backend_tls = { get = return_nil }, upstream = return_nil,
        }
        assert.equal(503, run_filter({ delivery = { tls = "gone" } }, { builtin = builtin }).status)
    end)
end)

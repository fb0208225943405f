local run_filter = require "spec.support.filter"

describe("delivery", function()
    it("gives the balancer the timeouts and retries of the route", function()
        local received
        local balancer = { begin = function(policy) received = policy end }
        run_filter({ delivery = { requestMs = 2000, attempts = 3, codes = { 500, 503 } } }, { builtin = { tries = balancer } })
        assert.equal(2, received.total)
        assert.equal(3, received.retries)
        assert.equal(" 500 503 ", received.codes)
    end)

    it("answers 503 if the TLS settings are missing", function()
        local function return_nil() end
        local builtin = {
            tries = { secure = return_nil }, backend_tls = { get = return_nil }, upstream = return_nil,
        }
        assert.equal(503, run_filter({ delivery = { tls = "gone" } }, { builtin = builtin }).status)
    end)
end)

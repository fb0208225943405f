local run = require "spec.support.filter"

describe("delivery", function()
    it("gives the balancer the timeouts and retries of the route", function()
        local given
        run({ delivery = { requestMs = 2000, attempts = 3, codes = { 500, 503 } } },
            { builtin = { tries = { begin = function(d) given = d end } } })
        assert.same({ 2, 3, " 500 503 " }, { given.total, given.retries, given.codes })
    end)

    it("answers 503 if the TLS settings are missing", function()
        local function nothing() end
        local builtin = {
            tries = { secure = nothing }, backend_tls = { get = nothing }, upstream = nothing,
        }
        assert.equal(503, run({ delivery = { tls = "gone" } }, { builtin = builtin }).status)
    end)
end)

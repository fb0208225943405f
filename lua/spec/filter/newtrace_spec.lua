local run = require "spec.support.filter"

describe("newtrace", function()
    it("removes the client's trace context", function()
        local sent = { traceparent = "a", tracestate = "b", other = "c" }
        assert.same({ other = "c" }, run({ new_trace = {} }, { sent = sent }).sent)
    end)
end)

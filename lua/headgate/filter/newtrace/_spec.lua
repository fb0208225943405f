local run = require "spec.support.filter"

describe("newtrace", function()
    it("removes the client's trace context", function()
        local sent = { traceparent = "a", tracestate = "b", other = "c" }
        -- `run` sends a request with these headers through the filter. The field `sent` of its result has the headers for the backend.
        assert.same({ other = "c" }, run({ new_trace = {} }, { sent = sent }).sent)
    end)
end)

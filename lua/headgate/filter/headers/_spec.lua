local run_filter = require "spec.support.filter"

-- run_filter(filters, initial) sends a request for a.test through a fake nginx. In its result, `sent` has the request headers for the
-- backend, `header` has the response headers, and `var` has the nginx variables. `initial` sets the same fields before the filters run.
describe("headers", function()
    it("expands variables in request headers, and applies edits", function()
        local result = run_filter({ request_headers = {
            set = { { "X-A", "${host}" } },
            edits = { { "add", "X-B", "2" }, { "set", "Host", "inner" } },
        } }, { sent = { ["x-b"] = "1" } })
        assert.same({ ["x-a"] = "a.test", ["x-b"] = "1,2" }, result.sent) -- "add" has appended to the client's X-B
        assert.equal("inner", result.var.headgate_peer_host) -- the Host header for the backend
    end)

    it("replaces nginx's own Strict-Transport-Security", function()
        local result = run_filter({ response_headers = { set = { { "Strict-Transport-Security", "x" } } } },
            { var = { headgate_secure = "1" } })
        assert.same({ ["Strict-Transport-Security"] = "x" }, result.header)
        assert.equal("", result.var.headgate_secure) -- nginx adds its own header only if this is set
    end)
end)

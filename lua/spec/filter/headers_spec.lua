local run_filter = require "spec.support.filter"

describe("headers", function()
    it("expands variables in request headers, and applies edits", function()
        local result = run_filter({ request_headers = {
            set = { { "X-A", "${host}" } },
            edits = { { "add", "X-B", "2" }, { "set", "Host", "inner" } },
        } }, { sent = { ["x-b"] = "1" } })
        assert.same({ ["x-a"] = "a.test", ["x-b"] = "1,2" }, result.sent)
        assert.equal("inner", result.var.headgate_peer_host)
    end)
end)

local run = require "spec.support.filter"

describe("headers", function()
    it("fills and edits those of the request", function()
        local seen = run({ request_headers = {
            set = { { "X-A", "${host}" } },
            edits = { { "add", "X-B", "2" }, { "set", "Host", "inner" } },
        } }, { sent = { ["x-b"] = "1" } })
        assert.same({ ["x-a"] = "a.test", ["x-b"] = "1,2" }, seen.sent)
        assert.equal("inner", seen.var.headgate_peer_host)
    end)

    it("replaces nginx's own Strict-Transport-Security", function()
        local seen = run({ response_headers = { set = { { "Strict-Transport-Security", "x" } } } },
            { var = { headgate_secure = "1" } })
        assert.same({ ["Strict-Transport-Security"] = "x" }, seen.header)
        assert.equal("", seen.var.headgate_secure)
    end)
end)

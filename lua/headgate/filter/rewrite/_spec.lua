local run = require "spec.support.filter"

describe("rewrite", function()
    it("replaces the prefix, and keeps the query", function()
        local seen = run({ rewrite = { path = { prefix = "/a", to = "/c" } } },
            { var = { args = "q=1" } })
        assert.equal("pool/c/b?q=1", seen.var.hg_pool)
    end)
end)

local run = require "spec.support.filter"

describe("rewrite", function()
    it("replaces the prefix, and keeps the query", function()
        local seen = run({ rewrite = { path = { prefix = "/a", to = "/c" } } },
            { var = { args = "q=1" } })
        assert.equal("pool/c/b?q=1", seen.var.hg_pool)
    end)

    it("keeps the spelling of the rest and no dot segment, at any length", function()
        for _, stem in ipairs({ "/b", ("/b"):rep(70) }) do
            for target, c in pairs({
                ["/x"] = { "/x", "/x" }, ["//%2f%41"] = { "/A", "//%2f%41" },
                ["/\195\164\\#y"] = { "/\195\164\\", "/%C3%A4%5C" },
                ["/y/%2e./x%20"] = { "/x ", "/x%20" }, ["/..;/x"] = { "/..;/x", "/..%3B/x" },
            }) do
                local var = { request_uri = "/%61" .. stem .. target, uri = "/a" .. stem .. c[1] }
                run({ rewrite = { path = { prefix = "/a", to = "/c" } } }, { var = var })
                assert.equal("pool/c" .. stem .. c[2], var.hg_pool)
            end
        end
    end)
end)

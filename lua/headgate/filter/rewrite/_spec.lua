local run_filter = require "spec.support.filter"

-- The default request is for /a/b. The nginx variable hg_pool holds the proxy destination: the upstream's name, "pool", followed by
-- the rewritten path and query.
describe("rewrite", function()
    it("replaces the prefix, and keeps the query", function()
        local result = run_filter({ rewrite = { path = { prefix = "/a", to = "/c" } } },
            { var = { args = "q=1" } })
        assert.equal("pool/c/b?q=1", result.var.hg_pool)
    end)

    it("keeps the client's encoding of the rest, but removes dot segments", function()
        -- Long paths take a different code path, so test a short and a long stem.
        for _, stem in ipairs({ "/b", ("/b"):rep(70) }) do
            -- Each raw path suffix maps to { its form in nginx's normalized $uri, the suffix that the backend must get }.
            for raw_suffix, case in pairs({
                ["/x"] = { "/x", "/x" }, ["//%2f%41"] = { "/A", "//%2f%41" },
                ["/\195\164\\#y"] = { "/\195\164\\", "/%C3%A4%5C" },
                ["/y/%2e./x%20"] = { "/x ", "/x%20" }, ["/..;/x"] = { "/..;/x", "/..%3B/x" },
            }) do
                local var = { request_uri = "/%61" .. stem .. raw_suffix, uri = "/a" .. stem .. case[1] }
                run_filter({ rewrite = { path = { prefix = "/a", to = "/c" } } }, { var = var })
                assert.equal("pool/c" .. stem .. case[2], var.hg_pool)
            end
        end
    end)
end)

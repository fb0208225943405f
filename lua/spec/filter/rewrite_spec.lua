local run_filter = require "spec.support.filter"

describe("rewrite", function()
    it("replaces the prefix, and keeps the query", function()
        local result = run_filter({ rewrite = { path = { prefix = "/a", to = "/c" } } },
            { var = { args = "q=1" } })
        assert.equal("pool/c/b?q=1", result.var.hg_pool)
    end)

    it("keeps the client's encoding of the rest, but removes dot segments", function()
        -- The filter handles long paths with other code, so test a short and a long stem.
        for _, stem in ipairs({ "/b", ("/b"):rep(70) }) do
            for _, case in ipairs({
                { sent = "/x", normalized = "/x", want = "/x" },
                { sent = "//%2f%41", normalized = "/A", want = "//%2f%41" },
                { sent = "/\195\164\\#y", normalized = "/\195\164\\", want = "/%C3%A4%5C" },
                -- "%2e." is an encoded "..", which removes the segment before it.
                { sent = "/y/%2e./x%20", normalized = "/x ", want = "/x%20" },
                -- Some backends treat "..;" as "..", so the semicolon is encoded.
                { sent = "/..;/x", normalized = "/..;/x", want = "/..%3B/x" },
            }) do
                -- "/%61" is an encoded "/a", and must still be recognized as the prefix.
                local var = { request_uri = "/%61" .. stem .. case.sent, uri = "/a" .. stem .. case.normalized }
                run_filter({ rewrite = { path = { prefix = "/a", to = "/c" } } }, { var = var })
                assert.equal("pool/c" .. stem .. case.want, var.hg_pool)
            end
        end
    end)
end)

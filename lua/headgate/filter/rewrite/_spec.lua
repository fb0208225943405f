local run_filter = require "spec.support.filter"

-- run_filter(configuration, options) sends one request through the filter on a fake nginx, whose variables are in options.var. The default
-- request is for /a/b.
--
-- The filter writes its result into the nginx variable hg_pool, which says where nginx proxies the request to. That variable starts with
-- the name of the nginx upstream, here "pool". The filter appends the rewritten path and query.
describe("rewrite", function()
    it("replaces the prefix, and keeps the query", function()
        local result = run_filter({ rewrite = { path = { prefix = "/a", to = "/c" } } },
            { var = { args = "q=1" } })
        assert.equal("pool/c/b?q=1", result.var.hg_pool)
    end)

    it("keeps the client's encoding of the rest, but removes dot segments", function()
        -- `stem` is the middle of the path. The filter handles long paths with other code, so test a short and a long stem.
        for _, stem in ipairs({ "/b", ("/b"):rep(70) }) do
            -- Each case has the end of the path as the client sends it, as nginx normalizes it in $uri, and as the backend must get it.
            for _, case in ipairs({
                { sent = "/x", normalized = "/x", want = "/x" },
                { sent = "//%2f%41", normalized = "/A", want = "//%2f%41" },
                -- Raw UTF-8 bytes and the backslash are percent-encoded, and the fragment is dropped.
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

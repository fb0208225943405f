local run = require "spec.support.filter"

describe("responserewrite", function()
    it("rewrites the cookies and the redirect of a peer", function()
        local seen = run({ response_rewrite = {
            path = { "/in", "/out" }, location = { "http://pod/", "/" },
        } }, { header = { ["Set-Cookie"] = "a=1; Path=/in/x", Location = "http://pod/y" } })
        assert.same({ ["Set-Cookie"] = { "a=1; Path=/out/x" }, Location = "http://a.test/y" },
            seen.header)
    end)
end)

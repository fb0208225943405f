local run_filter = require "spec.support.filter"

describe("responserewrite", function()
    it("rewrites the cookies and the redirect of a backend", function()
        local result = run_filter({ response_rewrite = {
            path = { "/in", "/out" }, location = { "http://pod/", "/" },
        } }, { header = { ["Set-Cookie"] = "a=1; Path=/in/x", Location = "http://pod/y" } })
        assert.same({ ["Set-Cookie"] = { "a=1; Path=/out/x" }, Location = "http://a.test/y" },
            result.header)
    end)

    it("puts the rest of a path before the attributes that the replacement adds", function()
        local result = run_filter({ response_rewrite = { path = { "/", "/; Secure; SameSite=None" } } },
            { header = { ["Set-Cookie"] = { "a=1; Path=/", "b=1; Path=/x; HttpOnly" } } })
        assert.same({
            "a=1; Path=/; Secure; SameSite=None", "b=1; Path=/x; Secure; SameSite=None; HttpOnly",
        }, result.header["Set-Cookie"])
    end)
end)

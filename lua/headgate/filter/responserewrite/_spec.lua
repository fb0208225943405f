local run = require "spec.support.filter"

describe("responserewrite", function()
    it("rewrites the cookies and the redirect of a peer", function()
        local seen = run({ response_rewrite = {
            path = { "/in", "/out" }, location = { "http://pod/", "/" },
        } }, { header = { ["Set-Cookie"] = "a=1; Path=/in/x", Location = "http://pod/y" } })
        assert.same({ ["Set-Cookie"] = { "a=1; Path=/out/x" }, Location = "http://a.test/y" },
            seen.header)
    end)

    it("keeps the rest of a path out of the attributes that the new text adds", function()
        local seen = run({ response_rewrite = { path = { "/", "/; Secure; SameSite=None" } } },
            { header = { ["Set-Cookie"] = { "a=1; Path=/", "b=1; Path=/x; HttpOnly" } } })
        assert.same({
            "a=1; Path=/; Secure; SameSite=None", "b=1; Path=/x; Secure; SameSite=None; HttpOnly",
        }, seen.header["Set-Cookie"])
    end)
end)

local run = require "spec.support.filter"

describe("redirect", function()
    local function location(conf)
        return run({ redirect = conf }).header.Location
    end

    it("redirects to a URL template, to another host, or to a changed URL", function()
        assert.equal("http://a.test/new/a/b", location({ to = "/new${request_uri}" }))
        assert.equal("http://www.a.test:80/a/b", location({ host = "www.a.test" }))
        assert.equal("https://a.test/c/b",
            location({ url = { scheme = "https", path = { prefix = "/a", to = "/c" } } }))
    end)

    it("writes the query and the fragment of a new path", function()
        assert.equal("https://a.test/c?d=e#f", location({
            url = { scheme = "https", path = { to = "/c" }, query = "?d=e", fragment = "#f" },
        }))
    end)
end)

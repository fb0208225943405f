local run = require "spec.support.filter"

describe("errorpages", function()
    local function ask(o)
        return run({ error_pages = { upstream = "pages", statuses = "504", standby = true } }, o)
    end

    it("stands in for a backend without endpoints", function()
        local seen = ask({ objects = { pages = { count = 1 } } })
        assert.same({ "pages", 503 }, { seen.backend, seen.sent["x-code"] })
    end)

    it("takes a refused retry after a timeout for 504", function()
        local seen = ask({ error = 502, var = { headgate_peer = "t-" } })
        assert.same({ "pages", 504 }, { seen.backend, seen.sent["x-code"] })
        assert.equal(502, ask({ error = 502 }).status)
    end)
end)

local run = require "spec.support.filter"

describe("mirror", function()
    local function ask(endpoints)
        return run({ mirror = { upstream = "copy", namespace = "n", target = "/m${request_uri}" } },
            { objects = { copy = { count = endpoints } }, answer = {} })
    end

    it("sends a copy", function()
        assert.equal("/m/a/b", ask(1).calls[1].target)
    end)

    it("does not affect the request when the copy is lost", function()
        local seen = ask(0)
        assert.same({ "main", {} }, { seen.backend, seen.calls })
    end)
end)

local run = require "spec.support.filter"

describe("cors", function()
    local function ask(origin, method)
        return run({ cors = { origins = { "https://*.a.test" }, methods = "GET" } },
            { var = { http_origin = origin, request_method = method } })
    end

    it("answers the preflight of an allowed origin itself", function()
        local seen = ask("https://x.a.test", "OPTIONS")
        assert.same({ 204 }, { seen.status, seen.backend })
        assert.equal("https://x.a.test", seen.header["Access-Control-Allow-Origin"])
    end)

    it("grants another origin nothing", function()
        assert.same({ Vary = "Origin" }, ask("https://b.test").header)
    end)
end)

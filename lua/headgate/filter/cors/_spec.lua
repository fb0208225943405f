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

    it("judges an origin by all its bytes", function()
        local long = ("x"):rep(60) .. ("." .. ("y"):rep(60)):rep(2)
        local origins = { "https://*.a.test", "https://*" .. long:sub(61), "http://" .. long }
        for origin, granted in pairs({
            ["HTTP://" .. long] = { true, true }, ["http://" .. long .. "y"] = { false, false },
            ["https://" .. long] = { true, true }, ["http://" .. long .. ":80"] = { false, true },
            ["https://" .. long .. ".a.test"] = { false, true },
            ["https://" .. long .. "/.a.test"] = { false, false },
            ["https://" .. long .. ".a.test:" .. long] = { false, false },
            ["https://x.y.a.test:443"] = { false, true }, ["https://.a.test"] = { false, false },
        }) do
            for i, strict in ipairs({ false, true }) do
                local seen = run({ cors = { origins = origins, strict = strict } },
                    { var = { http_origin = origin } })
                local answer = seen.header["Access-Control-Allow-Origin"]
                assert.equal(granted[i] and origin or nil, answer)
            end
        end
    end)

    it("grants another origin nothing", function()
        assert.same({ Vary = "Origin" }, ask("https://b.test").header)
    end)
end)

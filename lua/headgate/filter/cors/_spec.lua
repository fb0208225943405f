local run_filter = require "spec.support.filter"

describe("cors", function()
    local function send_request(origin, method)
        return run_filter({ cors = { origins = { "https://*.a.test" }, methods = "GET" } },
            { var = { http_origin = origin, request_method = method } })
    end

    it("answers the preflight of an allowed origin itself", function()
        local result = send_request("https://x.a.test", "OPTIONS")
        assert.same({ 204 }, { result.status, result.backend })
        assert.equal("https://x.a.test", result.header["Access-Control-Allow-Origin"])
    end)

    it("matches the whole origin, even if it is very long", function()
        -- The filter reads origins of more than 127 bytes in pieces, and this hostname has 182.
        local long = ("x"):rep(60) .. ("." .. ("y"):rep(60)):rep(2)
        local origins = { "https://*.a.test", "https://*" .. long:sub(61), "http://" .. long }
        -- Each origin maps to { allowed in the default mode, allowed in strict mode }.
        for origin, granted in pairs({
            ["HTTP://" .. long] = { true, true }, ["http://" .. long .. "y"] = { false, false },
            ["https://" .. long] = { true, true }, ["http://" .. long .. ":80"] = { false, true },
            ["https://" .. long .. ".a.test"] = { false, true },
            ["https://" .. long .. "/.a.test"] = { false, false },
            ["https://" .. long .. ".a.test:" .. long] = { false, false },
            ["https://x.y.a.test:443"] = { false, true }, ["https://.a.test"] = { false, false },
        }) do
            for i, strict in ipairs({ false, true }) do
                local result = run_filter({ cors = { origins = origins, strict = strict } },
                    { var = { http_origin = origin } })
                local allow_origin = result.header["Access-Control-Allow-Origin"]
                assert.equal(granted[i] and origin or nil, allow_origin)
            end
        end
    end)

    it("adds only Vary for an origin that is not allowed", function()
        assert.same({ Vary = "Origin" }, send_request("https://b.test").header)
    end)
end)

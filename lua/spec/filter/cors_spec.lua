local run_filter = require "spec.support.filter"

describe("cors", function()
    local function send_request(origin, method)
        return run_filter({ cors = { origins = { "https://*.a.test" }, methods = "GET" } },
            { var = { http_origin = origin, request_method = method } })
    end

    it("answers the preflight of an allowed origin itself", function()
        local result = send_request("https://x.a.test", "OPTIONS")
        assert.equal(204, result.status)
        assert.is_nil(result.backend)
        assert.equal("https://x.a.test", result.header["Access-Control-Allow-Origin"])
    end)

    it("matches the whole origin, even if it is very long", function()
        -- The filter reads origins of more than 127 bytes in pieces. The hostname `long` has 182 bytes, in three labels of 60.
        local parent = ("." .. ("y"):rep(60)):rep(2)
        local long = ("x"):rep(60) .. parent
        local origins = { "https://*.a.test", "https://*" .. parent, "http://" .. long }
        -- Strict mode follows the Gateway API: it ignores a default port, and its "*" matches several labels.
        -- Each of these sets lists the modes in which an origin is allowed.
        local ALWAYS = { default = true, strict = true }
        local ONLY_STRICT = { strict = true }
        local NEVER = {}
        for origin, allowed_in in pairs({
            ["HTTP://" .. long] = ALWAYS,
            ["https://" .. long] = ALWAYS,
            ["http://" .. long .. ":80"] = ONLY_STRICT,
            ["https://" .. long .. ".a.test"] = ONLY_STRICT,
            ["https://x.y.a.test:443"] = ONLY_STRICT,
            ["http://" .. long .. "y"] = NEVER,
            ["https://" .. long .. "/.a.test"] = NEVER,
            ["https://" .. long .. ".a.test:" .. long] = NEVER,
            ["https://.a.test"] = NEVER,
        }) do
            for _, mode in ipairs({ "default", "strict" }) do
                local result = run_filter({ cors = { origins = origins, strict = mode == "strict" } },
                    { var = { http_origin = origin } })
                local allow_origin = result.header["Access-Control-Allow-Origin"]
                if allowed_in[mode] then
                    assert.equal(origin, allow_origin)
                else
                    assert.is_nil(allow_origin)
                end
            end
        end
    end)

    it("adds only Vary for an origin that is not allowed", function()
        assert.same({ Vary = "Origin" }, send_request("https://b.test").header)
    end)
end)

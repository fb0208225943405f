local allow = require "headgate.filter.allow.handler"
local run = require "spec.support.filter"

local function status(list, method)
    local seen = run({ allow = { list = list } }, { var = { request_method = method } })
    return seen.backend and 200 or seen.status
end

local function policy(...)
    return { policy = "a/p", rules = { ... } }
end

describe("allow", function()
    it("needs one rule of each policy, in all of its fields", function()
        local function list()
            return {
                policy({ methods = { "GET" } }, { methods = { "PUT", "POST" } }),
                policy({ methods = { "GET", "PUT", "DELETE" }, clients = { all = true } }),
            }
        end
        for method, want in pairs({ GET = 200, HEAD = 200, PUT = 200, POST = 403, DELETE = 403 }) do
            assert.equal(want, status(list(), method), method)
        end
    end)

    it("takes a method that the backend may replace for none", function()
        for _, name in ipairs({ "http_x_http_method_override", "args" }) do
            for want, rule in pairs({
                [403] = { methods = { "POST" } }, [200] = { clients = { all = true } },
            }) do
                local seen = run({ allow = { list = { policy(rule) } } },
                    { var = { request_method = "POST", [name] = "_method=DELETE" } })
                assert.equal(want, seen.backend and 200 or seen.status, name)
            end
        end
    end)

    it("admits nobody by claims where there are none", function()
        assert.equal(403, status({ policy({ claims = { { "sub", "ann" } } }) }))
    end)

    it("closes while a list of clients is missing, unless another rule admits", function()
        assert.equal(503, status({ policy({ clients = { addresses = "missing" } }) }))
        assert.equal(200,
            status({ policy({ clients = { addresses = "missing" } }, { methods = { "GET" } }) }))
    end)

    it("is another check for the claims of another policy", function()
        local function text(above)
            local list = { { policy = above, heirs = { "a/p" } } }
            return allow.checks({ list = { policy() } },
                { steps = { authenticate = { list = list } } }, function() return "" end)
        end
        assert.are_not.equal(text("a/one"), text("a/other"))
    end)
end)

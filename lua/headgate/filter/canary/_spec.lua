local run = require "spec.support.filter"

describe("canary", function()
    local function backend(weight, header, endpoints)
        local canary = { upstream = "new", weight = weight, total = 100, header = "X-Try" }
        return run({ canary = { list = { canary } } },
            { var = { http_x_try = header }, objects = { new = { count = endpoints } } }).backend
    end

    it("gets requests by header before weight", function()
        assert.same({ "main", "new", "new", "main" }, {
            backend(40, nil, 1), backend(60, nil, 1), backend(0, "always", 1),
            backend(100, "never", 1),
        })
    end)

    it("gets none without endpoints", function()
        assert.equal("main", backend(100, "always", 0))
    end)
end)

local run_filter = require "spec.support.filter"

describe("canary", function()
    -- The random draw is fixed at 50%.
    local function chosen_backend(weight, header, endpoints)
        local canary = { upstream = "new", weight = weight, total = 100, header = "X-Try" }
        local result = run_filter({ canary = { list = { canary } } }, {
            var = { http_x_try = header },
            objects = { new = { count = endpoints } },
        })
        return result.backend
    end

    it("is chosen by weight, unless the header overrides it", function()
        assert.equal("main", chosen_backend(40, nil, 1))
        assert.equal("new", chosen_backend(60, nil, 1))
        assert.equal("new", chosen_backend(0, "always", 1))
        assert.equal("main", chosen_backend(100, "never", 1))
    end)

    it("gets no requests without endpoints", function()
        assert.equal("main", chosen_backend(100, "always", 0))
    end)
end)

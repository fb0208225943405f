local run_filter = require "spec.support.filter"

describe("canary", function()
    -- Return the upstream that gets a request: "main", or the canary "new". The arguments are the canary's weight in percent, the
    -- value of the header X-Try, and the canary's number of endpoints. The random draw is fixed between 40% and 60%.
    local function chosen_backend(weight, header, endpoints)
        local canary = { upstream = "new", weight = weight, total = 100, header = "X-Try" }
        return run_filter({ canary = { list = { canary } } },
            { var = { http_x_try = header }, objects = { new = { count = endpoints } } }).backend
    end

    it("is chosen by weight, unless the header overrides it", function()
        assert.same({ "main", "new", "new", "main" }, {
            chosen_backend(40, nil, 1), chosen_backend(60, nil, 1), chosen_backend(0, "always", 1),
            chosen_backend(100, "never", 1),
        })
    end)

    it("gets no requests without endpoints", function()
        assert.equal("main", chosen_backend(100, "always", 0))
    end)
end)

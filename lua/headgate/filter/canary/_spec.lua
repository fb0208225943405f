local run_filter = require "spec.support.filter"

describe("canary", function()
    -- Return the upstream that gets a request: "main", or the canary "new". The arguments are the canary's weight in percent, the
    -- value of the header X-Try, and the canary's number of endpoints. The random draw is fixed at 50%.
    local function chosen_backend(weight, header, endpoints)
        local canary = { upstream = "new", weight = weight, total = 100, header = "X-Try" }
        local result = run_filter({ canary = { list = { canary } } }, {
            var = { http_x_try = header }, -- the nginx variables of the request
            objects = { new = { count = endpoints } }, -- the upstreams that the filter can look up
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

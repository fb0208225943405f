local run_filters = require "spec.support.filter"

describe("respond", function()
    local fixed_response = { policy = "n/p", status = 418, body = "tea", contentType = "text/plain" }

    it("sends its response, unless a check such as maintenance rejects the request first", function()
        assert.same(418, run_filters({ respond = fixed_response }).status)
        local maintenance_mode = { list = { { policy = "n/p" } } }
        assert.same(503, run_filters({ respond = fixed_response, maintenance = maintenance_mode }).status)
    end)
end)

local run = require "spec.support.filter"

describe("respond", function()
    local answer = { policy = "n/p", status = 418, body = "tea", contentType = "text/plain" }

    it("answers, but only behind the checks", function()
        assert.same(418, run({ respond = answer }).status)
        assert.same(503,
            run({ respond = answer, maintenance = { list = { { policy = "n/p" } } } }).status)
    end)
end)

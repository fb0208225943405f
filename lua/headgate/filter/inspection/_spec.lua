local checks = require "headgate.route.protection.checks"
local run = require "spec.support.filter"

describe("inspection", function()
    it("is a check that leaves the request to ModSecurity", function()
        assert.equal("main", run({ inspection = {} }).backend)
        assert.is_false(checks.cover({}, checks.build({ steps = { inspection = {} } })))
    end)
end)

local checks = require "headgate.route.protection.checks"
local run_filter = require "spec.support.filter"

describe("inspection", function()
    it("rejects nothing itself, but counts as an access check of the route", function()
        -- ModSecurity runs inside nginx, so the Lua filter lets every request pass.
        assert.equal("main", run_filter({ inspection = {} }).backend)

        -- A request that has passed no checks does not meet the requirements of a route with this filter.
        local route = { steps = { inspection = {} } }
        local required_checks = checks.build(route)
        local passed_checks = {}
        assert.is_false(checks.includes(passed_checks, required_checks))
    end)
end)

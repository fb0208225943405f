local checks = require "headgate.route.protection.checks"
local run_filter = require "spec.support.filter"

describe("inspection", function()
    it("rejects nothing itself, but counts as an access check of the route", function()
        -- The inspection filter marks a route that the web application firewall ModSecurity protects. ModSecurity runs inside nginx, so
        -- the Lua filter lets every request pass. run_filter sends one request through the given filters to a backend named "main".
        assert.equal("main", run_filter({ inspection = {} }).backend)

        -- A request that has passed no checks does not meet the requirements of a route with this filter.
        local route = { steps = { inspection = {} } } -- "steps" holds the configuration of the route's filters
        local required_checks = checks.build(route)
        local passed_checks = {}
        assert.is_false(checks.includes(passed_checks, required_checks))
    end)
end)

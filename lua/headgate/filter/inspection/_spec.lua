local checks = require "headgate.route.protection.checks"
local run_filter = require "spec.support.filter"

describe("inspection", function()
    it("rejects nothing itself, but counts as an access check of the route", function()
        -- ModSecurity does the inspection inside nginx, so the Lua filter lets the request reach the backend "main".
        assert.equal("main", run_filter({ inspection = {} }).backend)
        -- checks.cover reports whether its first route enforces all checks of its second. A route without checks does not.
        assert.is_false(checks.cover({}, checks.build({ steps = { inspection = {} } })))
    end)
end)

local label = require("headgate.telemetry.metrics").label
local reserved = require "headgate.route.protection.reserved"

describe("the reserved host", function()
    local RESERVED = { host = "edge.test", namespace = "admins" }

    local function found(name, route)
        local router = { match = function() return route end }
        return reserved.router(router, RESERVED, function() return name end):match({}, "/") ~= nil
    end

    it("has only the routes of its namespace", function()
        for namespace, served in pairs({ admins = true, tenant = false }) do
            local source = { "HTTPRoute", namespace, "all", "web", "80" }
            assert.equal(served, found("edge.test", { label = label("*.test", source) }))
            assert.equal(served, found("edge.test", { source = source }))
            assert.is_true(found("shop.test", { label = label("*.test", source) }))
        end
    end)

    it("is not passed through by a wildcard", function()
        assert.is_false(reserved.passes(RESERVED, "edge.test", { name = "*.test" }))
        assert.is_true(reserved.passes(RESERVED, "edge.test", { name = "edge.test" }))
        assert.is_true(reserved.passes(RESERVED, "shop.test", { name = "*.test" }))
        assert.is_true(reserved.passes(nil, "edge.test", { name = "*.test" }))
    end)
end)

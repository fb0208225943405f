local exceptions = require "headgate.pdk.exceptions"
local fixture = require "spec.support.fixture"

--- @tparam table o path: as nginx has normalized it; route; the rest are variables of nginx
local function covers(exception, target, o)
    o = o or {}
    o.request_uri, o.host = target, o.host or "a.test"
    o.request_method = o.request_method or "GET"
    local r = {
        path = fixture.text(o.path or target:match("^[^?]*")), route = o.route or { steps = {} },
        get = function(name) return o[name] end,
        hosts = function() return {} end,
    }
    local entry = { policy = "n/p", except = { { path = "/other" }, exception } }
    return exceptions.find(entry, r) ~= nil
end

describe("the except of a policy", function()
    local public = { path = "/public" }

    it("covers a path and all below it", function()
        for _, target in ipairs({
            "/public", "/public/", "/public/a.b?c=/../d", "/public/a%20b", "/public/a..b",
            "/public/" .. ("x"):rep(300),
        }) do
            assert.is_true(covers(public, target), target)
        end
        for _, target in ipairs({ "/publicity", "/Public", "/admin?/public", "/admin/public" }) do
            assert.is_false(covers(public, target), target)
        end
    end)

    it("covers no path that a backend may read as another", function()
        for target, normalized in pairs({
            ["/public/..;/admin"] = "/public/..;/admin",
            ["/public/%252e%252e/admin"] = "/public/%2e%2e/admin",
            ["/public/a\\..\\..\\admin"] = "/public/a\\..\\..\\admin",
            ["/admin/../public"] = "/public", ["/admin%2f..%2fpublic"] = "/public",
            ["/public%2fa"] = "/public/a", ["//public/admin"] = "/public/admin",
        }) do
            assert.is_false(covers(public, target, { path = normalized }), target)
        end
    end)

    it("must cover the path before and after a rewrite", function()
        assert.is_false(covers(public, "/public", { path = "/admin" }))
        assert.is_false(covers(public, "/admin", { path = "/public" }))
        local route = { steps = {}, rewrite = {} }
        assert.is_true(covers(public, "/public/a.b", { route = route }))
        assert.is_false(covers(public, "/public/a../admin", { route = route }))
    end)

    it("compares the host that the request was routed by", function()
        assert.is_true(covers({ host = "a.test" }, "/"))
        assert.is_true(covers({ host = "*.a.test" }, "/", { host = "b.c.a.test" }))
        for _, host in ipairs({ "a.test", "ba.test", "admin.test#.a.test" }) do
            assert.is_false(covers({ host = "*.a.test" }, "/", { host = host }), host)
        end
    end)

    it("needs all its fields, and a method that nothing overrides", function()
        local reading = { path = "/public", methods = { "HEAD", "GET" } }
        assert.is_true(covers(reading, "/public"))
        assert.is_false(covers(reading, "/admin"))
        assert.is_false(covers(reading, "/public", { request_method = "POST" }))
        assert.is_false(covers(reading, "/public", { http_x_http_method_override = "DELETE" }))
        assert.is_false(covers(reading, "/public", { args = "%5Fmethod=DELETE" }))
    end)
end)

local cache = require "headgate.filter.forwardauth.cache"
local crypt = require "headgate.filter.basicauth.crypt"
local run = require "spec.support.filter"

describe("a cached answer", function()
    it("lives as long as both the rule and the server allow", function()
        local function lifetime(status, control)
            local answer = { status = status, headers = { ["cache-control"] = { control } } }
            return cache.lifetime({ { 200, 60000 }, { 0, 5000 } }, answer)
        end
        assert.same({ 60, 5, 10, 60, 0 }, {
            lifetime(200), lifetime(403), lifetime(200, "max-age=10"), lifetime(200, "max-age=99"),
            lifetime(200, "Private"),
        })
    end)
end)

describe("auth-url", function()
    crypt.hash = function(text) return "{PLAIN}" .. text end

    local function ask(status, password, conf)
        conf = conf or {}
        conf.password = password and { users = "staff", realm = "r" }
        conf.external = {
            upstream = "server", target = "/", timeoutMs = 1, headers = {}, copied = { "X-User" },
        }
        return run({ auth = conf }, {
            var = { http_authorization = password and "Basic ann:" .. password },
            sent = { ["x-user"] = "claimed", authorization = password },
            objects = { server = { count = 1 }, staff = { ann = "{PLAIN}right" } },
            answer = { status = status, headers = { ["x-user"] = { "ann" } } },
        })
    end

    local function outcome(...)
        local seen = ask(...)
        return (seen.backend or seen.status) .. " after " .. #seen.calls
    end

    it("admits only with 2xx, and then replaces the copied headers", function()
        assert.same({ ["x-user"] = "ann" }, ask(204, "right").sent)
        assert.same({ "main after 1", "403 after 1", "500 after 1" },
            { outcome(200), outcome(403), outcome(302) })
    end)

    it("needs the password too", function()
        assert.same({ "main after 1", "401 after 0", "403 after 1" },
            { outcome(200, "right"), outcome(200, "wrong"), outcome(403, "right") })
    end)

    it("needs only one of both with satisfy any", function()
        assert.equal("main after 0", outcome(403, "right", { any = true }))
        assert.equal("main after 1", outcome(200, "wrong", { any = true }))
        assert.equal("401 after 1", outcome(403, "wrong", { any = true }))
    end)

    it("removes the client's headers where its address suffices", function()
        local seen = ask(403, "wrong", { any = true, byAddress = true })
        assert.same({ "main", {}, {} }, { seen.backend, seen.calls, seen.sent })
    end)
end)

describe("ext_authz", function()
    local function ask(status, endpoints)
        local check = { to = { upstream = "server" }, after = 0, headers = {}, copied = {} }
        return run({ ext_authz = { checks = { check } } }, {
            objects = { server = { count = endpoints } },
            answer = { status = status, headers = { ["x-user"] = { "ann" } }, body = "no" },
        })
    end

    it("admits with 200, and passes a refusal on", function()
        assert.same({ ["x-user"] = "ann" }, ask(200, 1).sent)
        local seen = ask(401, 1)
        assert.same({ 401, "no" }, { seen.status, seen.body, seen.backend })
    end)

    it("answers 500 if the server has no endpoints", function()
        assert.equal(500, ask(200, 0).status)
    end)
end)

local buffer = require "string.buffer"
local cache = require "headgate.filter.forwardauth.cache"
local crypt = require "headgate.filter.basicauth.crypt"
local fixture = require "spec.support.fixture"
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

    it("is remembered by a worker for a second, but never longer than it lives", function()
        for left, remembered in pairs({ [60] = 1, [0.25] = 0.25 }) do
            local now, text = 0, '{"status":200}'
            local answers = cache.new({
                ttl = function() return text and left end, get = function() return text end,
            }, function() return now end)
            local first = answers:get("key", 1)
            now, text = remembered - 0.001, nil
            assert.same({ { status = 200 }, first }, { first, answers:get("key", 1) })
            assert.same({}, { answers:get("key", 2), (answers:get("other", 1)) })
            now = remembered
            assert.is_nil(answers:get("key", 1))
        end
    end)

    it("has a key that depends on all credentials, but not on the order of names", function()
        local write = cache.key_writer({ key = "${cookie_a}${cookie_b}", scope = "s" }, type)
        local function key(var, ...)
            local out, sent = buffer.new(), { ... }
            return write(out, {
                append = function(_, name) out:put(var[name] or "") end,
                scheme = function() return "http" end, authority = function() return "a.test" end,
                header_list = function() return fixture.header_list(sent) end,
            }) and out:get()
        end
        local var, x1, x2, y1 = { cookie_a = "12" }, { "x", "1" }, { "x", "2" }, { "y", "1" }
        assert.is_false(key({ args = "1" }, x1))
        assert.equal(key(var, x1, x2, y1), key(var, y1, x1, { "accept", "*" }, x2))
        local seen = {}
        for i, text in ipairs({
            key(var), key({ cookie_a = "1", cookie_b = "2" }), key({ cookie_b = "12" }),
            key(var, x1), key(var, y1), key(var, x1, x2), key(var, x2, x1), key(var, x2, x2),
            key(var, x1, x1), key(var, x1, y1), key(var, { "x", "1:1y:11" }),
        }) do
            assert.is_nil(seen[text])
            seen[text] = i
        end
    end)
end)

describe("auth-url", function()
    crypt.hash = function(text) return "{PLAIN}" .. text end

    local function ask(status, password, conf)
        conf = conf or {}
        conf.password = password and { users = "staff", realm = "r", namespace = "n" }
        conf.external = {
            upstream = "server", method = "GET", target = "/?p=${uri}", timeoutMs = 1,
            headers = { { "X-Path", "at ${uri}" } }, copied = { "X-User" },
        }
        return run({ auth = conf }, {
            var = { http_authorization = password and "Basic ann:" .. password, uri = "/&\r\nA" },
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

    it("encodes what the client chose in the target and in headers", function()
        local head = table.concat(ask(200).calls[1].head)
        assert.matches("GET /?p=/%26%0D%0AA HTTP/1.1\r\nHost: a.test\r\n", head, 1, true)
        assert.matches("\r\nX-Path: at /&%0D%0AA\r\n", head, 1, true)
        assert.matches("\r\nX-Original-URL: http://a.test/a/b\r\n", head, 1, true)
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

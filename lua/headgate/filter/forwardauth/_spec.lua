local buffer = require "string.buffer"
local cache = require "headgate.filter.forwardauth.cache"
local crypt = require "headgate.filter.basicauth.crypt"
local fixture = require "spec.support.fixture"
local run_filter = require "spec.support.filter"

describe("a cached response of an authentication server", function()
    it("lives as long as both the configuration and the server allow", function()
        -- Return the seconds to cache a response with this status and Cache-Control. The configuration allows 60 s for 200, and 5 s
        -- for others.
        local function lifetime(status, control)
            local response = { status = status, headers = { ["cache-control"] = { control } } }
            return cache.lifetime({ { 200, 60000 }, { 0, 5000 } }, response)
        end
        assert.same({ 60, 5, 10, 60, 0 }, {
            lifetime(200), lifetime(403), lifetime(200, "max-age=10"), lifetime(200, "max-age=99"),
            lifetime(200, "Private"),
        })
    end)

    it("is reused by a worker for a second, but never beyond its shared TTL", function()
        for shared_ttl, worker_ttl in pairs({ [60] = 1, [0.25] = 0.25 }) do
            local now, text = 0, '{"status":200}'
            local results = cache.new({
                ttl = function() return text and shared_ttl end, get = function() return text end,
            }, function() return now end)
            -- The second argument of get is the configuration version. After the first read, the shared entry disappears.
            local first = results:get("key", 1)
            now, text = worker_ttl - 0.001, nil
            assert.same({ { status = 200 }, first }, { first, results:get("key", 1) })
            assert.same({}, { results:get("key", 2), (results:get("other", 1)) })
            now = worker_ttl
            assert.is_nil(results:get("key", 1))
        end
    end)

    it("has a key that depends on all credentials, but not on the order of names", function()
        -- `type` is only a no-op that writes no URL
        local write = cache.key_writer({ key = "${cookie_a}${cookie_b}", scope = "s" }, type)
        -- Return the cache key for some nginx variables and { name, value } headers, or false if the request must not be cached.
        local function key(variables, ...)
            local out, sent = buffer.new(), { ... }
            return write(out, {
                append = function(_, name) out:put(variables[name] or "") end,
                scheme = function() return "http" end, authority = function() return "a.test" end,
                header_list = function() return fixture.header_list(sent) end,
            }) and out:get()
        end
        local variables, x1, x2, y1 = { cookie_a = "12" }, { "x", "1" }, { "x", "2" }, { "y", "1" }
        assert.is_false(key({ args = "1" }, x1))
        assert.equal(key(variables, x1, x2, y1), key(variables, y1, x1, { "accept", "*" }, x2))
        -- All these requests must get different keys. The last one tries to imitate the encoding of two headers.
        local seen = {}
        for i, text in ipairs({
            key(variables), key({ cookie_a = "1", cookie_b = "2" }), key({ cookie_b = "12" }),
            key(variables, x1), key(variables, y1), key(variables, x1, x2), key(variables, x2, x1), key(variables, x2, x2),
            key(variables, x1, x1), key(variables, x1, y1), key(variables, { "x", "1:1y:11" }),
        }) do
            assert.is_nil(seen[text])
            seen[text] = i
        end
    end)
end)

describe("auth-url", function()
    crypt.hash = function(text) return "{PLAIN}" .. text end

    -- Send a request with a forged X-User to a route whose authentication server responds with `status`. If `password` is given, the
    -- route also has Basic authentication, which accepts "right". conf.any is "satisfy: any".
    local function send_request(status, password, conf)
        conf = conf or {}
        conf.password = password and { users = "staff", realm = "r", namespace = "n" }
        conf.external = {
            upstream = "server", method = "GET", target = "/?p=${uri}", timeoutMs = 1,
            headers = { { "X-Path", "at ${uri}" } }, copied = { "X-User" },
        }
        return run_filter({ auth = conf }, {
            var = { http_authorization = password and "Basic ann:" .. password, uri = "/&\r\nA" },
            sent = { ["x-user"] = "claimed", authorization = password },
            objects = { server = { count = 1 }, staff = { ann = "{PLAIN}right" } },
            answer = { status = status, headers = { ["x-user"] = { "ann" } } },
        })
    end

    -- Return, for example, "main after 1": the backend that got the request (or the rejection status), and the number of calls to the
    -- server.
    local function outcome(...)
        local result = send_request(...)
        return (result.backend or result.status) .. " after " .. #result.calls
    end

    it("admits only with 2xx, and then replaces the copied headers", function()
        assert.same({ ["x-user"] = "ann" }, send_request(204, "right").sent)
        assert.same({ "main after 1", "403 after 1", "500 after 1" },
            { outcome(200), outcome(403), outcome(302) })
    end)

    it("escapes client-controlled values in the URL and in headers", function()
        local head = table.concat(send_request(200).calls[1].head)
        assert.matches("GET /?p=/%26%0D%0AA HTTP/1.1\r\nHost: a.test\r\n", head, 1, true)
        assert.matches("\r\nX-Path: at /&%0D%0AA\r\n", head, 1, true)
        assert.matches("\r\nX-Original-URL: http://a.test/a/b\r\n", head, 1, true)
    end)

    it("needs the password too", function()
        assert.same({ "main after 1", "401 after 0", "403 after 1" },
            { outcome(200, "right"), outcome(200, "wrong"), outcome(403, "right") })
    end)

    it("needs only the password or the server with satisfy any", function()
        assert.equal("main after 0", outcome(403, "right", { any = true }))
        assert.equal("main after 1", outcome(200, "wrong", { any = true }))
        assert.equal("401 after 1", outcome(403, "wrong", { any = true }))
    end)

    it("removes the client's headers if the client IP alone allows the request", function()
        local result = send_request(403, "wrong", { any = true, byAddress = true })
        assert.same({ "main", {}, {} }, { result.backend, result.calls, result.sent })
    end)
end)

describe("ext_authz", function()
    -- Send a request. The authorization server has that many endpoints, and responds with `status`.
    local function send_request(status, endpoints)
        local check = { to = { upstream = "server" }, after = 0, headers = {}, copied = {} }
        return run_filter({ ext_authz = { checks = { check } } }, {
            objects = { server = { count = endpoints } },
            answer = { status = status, headers = { ["x-user"] = { "ann" } }, body = "no" },
        })
    end

    it("admits with 200, and passes a refusal on", function()
        assert.same({ ["x-user"] = "ann" }, send_request(200, 1).sent)
        local result = send_request(401, 1)
        assert.same({ 401, "no" }, { result.status, result.body, result.backend })
    end)

    it("answers 500 if the server has no endpoints", function()
        assert.equal(500, send_request(200, 0).status)
    end)
end)

local buffer = require "string.buffer"
local cache = require "headgate.filter.forwardauth.cache"
local crypt = require "headgate.filter.basicauth.crypt"
local fixture = require "spec.support.fixture"
local run_filter = require "spec.support.filter"

describe("a cached response of an authentication server", function()
    it("lives as long as both the configuration and the server allow", function()
        -- The configuration is a list of { status, milliseconds }: 60 s for the status 200, and 5 s for all others.
        local function lifetime(status, cache_control)
            local response = { status = status, headers = { ["cache-control"] = { cache_control } } }
            local any_status = 0
            return cache.lifetime({ { 200, 60000 }, { any_status, 5000 } }, response)
        end
        assert.equal(60, lifetime(200))
        assert.equal(5, lifetime(403))
        assert.equal(10, lifetime(200, "max-age=10"))
        assert.equal(60, lifetime(200, "max-age=99"))
        assert.equal(0, lifetime(200, "Private"))
    end)

    it("is reused by a worker for a second, but never beyond its shared TTL", function()
        -- The cache has two levels: a dict that all workers share, and a short-lived copy in each worker. All times are in seconds.
        for _, case in ipairs({ { shared_ttl = 60, worker_ttl = 1 }, { shared_ttl = 0.25, worker_ttl = 0.25 } }) do
            local shared_ttl, worker_ttl = case.shared_ttl, case.worker_ttl
            local now = 0
            local shared_entry = '{"status":200}'
            local shared_dict = {
                ttl = function() return shared_entry and shared_ttl end,
                get = function() return shared_entry end,
            }
            local results = cache.new(shared_dict, function() return now end)
            local config_version = 1
            assert.same({ status = 200 }, results:get("key", config_version))

            -- Remove the shared entry, so that any further result must come from the worker's copy.
            shared_entry = nil
            now = worker_ttl - 0.001
            assert.same({ status = 200 }, results:get("key", config_version))
            assert.is_nil(results:get("key", config_version + 1)) -- the copy is valid only for its own configuration version
            assert.is_nil(results:get("other", config_version))
            now = worker_ttl -- the copy has expired
            assert.is_nil(results:get("key", config_version))
        end
    end)

    it("has a key that depends on all credentials, but not on the order of names", function()
        local function write_no_url() end
        local write_key = cache.key_writer({ key = "${cookie_a}${cookie_b}", scope = "s" }, write_no_url)
        local function cache_key_for(variables, ...)
            local headers = { ... }
            local key_buffer = buffer.new()
            local request = {
                append = function(_, name) key_buffer:put(variables[name] or "") end,
                scheme = function() return "http" end,
                authority = function() return "a.test" end,
                header_list = function() return fixture.header_list(headers) end,
            }
            local is_cacheable = write_key(key_buffer, request)
            return is_cacheable and key_buffer:get()
        end
        local variables = { cookie_a = "12" }
        local x1, x2, y1 = { "x", "1" }, { "x", "2" }, { "y", "1" }
        -- A request that has neither of the template's cookies is not cached.
        assert.is_false(cache_key_for({ args = "1" }, x1))
        -- The key ignores the order of different headers, and headers such as Accept that cannot identify a user.
        assert.equal(cache_key_for(variables, x1, x2, y1), cache_key_for(variables, y1, x1, { "accept", "*" }, x2))

        local distinct_keys = {
            -- The same characters, divided differently between the two cookies.
            cache_key_for(variables), cache_key_for({ cookie_a = "1", cookie_b = "2" }), cache_key_for({ cookie_b = "12" }),
            cache_key_for(variables, x1), cache_key_for(variables, y1),
            -- The values of a repeated header count, and so does their order.
            cache_key_for(variables, x1, x2), cache_key_for(variables, x2, x1),
            cache_key_for(variables, x2, x2), cache_key_for(variables, x1, x1),
            -- A cache key has ":LENGTH" after each name and value. The second request tries to imitate the first: it has no header y, but
            -- puts the encoded form of that header into the value of x.
            cache_key_for(variables, x1, y1), cache_key_for(variables, { "x", "1:1y:11" }),
        }
        local index_by_key = {}
        for i, cache_key in ipairs(distinct_keys) do
            assert.is_nil(index_by_key[cache_key])
            index_by_key[cache_key] = i
        end
    end)
end)

describe("auth-url", function()
    -- Replace the password hash function, so that the user list below can hold a readable password.
    crypt.hash = function(text) return "{PLAIN}" .. text end

    -- If `password` is given, the route also has Basic authentication, which accepts "right".
    local function send_request(status, password, conf)
        conf = conf or {}
        conf.password = password and { users = "staff", realm = "r", namespace = "n" }
        conf.external = {
            upstream = "server", method = "GET", target = "/?p=${uri}", timeoutMs = 1,
            headers = { { "X-Path", "at ${uri}" } },
            copied = { "X-User" },
        }
        return run_filter({ auth = conf }, {
            -- The fake nginx does not decode Base64. The URI has characters that need escaping.
            var = { http_authorization = password and "Basic ann:" .. password, uri = "/&\r\nA" },
            sent = { ["x-user"] = "claimed", authorization = password },
            objects = { server = { count = 1 }, staff = { ann = "{PLAIN}right" } },
            answer = { status = status, headers = { ["x-user"] = { "ann" } } },
        })
    end

    local function outcome(...)
        local result = send_request(...)
        if result.backend then
            return { backend = result.backend, calls = #result.calls }
        end
        return { status = result.status, calls = #result.calls }
    end

    it("admits only with 2xx, and then replaces the copied headers", function()
        -- The backend gets the server's X-User instead of the forged one, and does not get the client's Authorization header.
        assert.same({ ["x-user"] = "ann" }, send_request(204, "right").sent)
        assert.same({ backend = "main", calls = 1 }, outcome(200))
        assert.same({ status = 403, calls = 1 }, outcome(403))
        assert.same({ status = 500, calls = 1 }, outcome(302)) -- a redirect counts as a failure of the server
    end)

    it("escapes client-controlled values in the URL and in headers", function()
        local head = table.concat(send_request(200).calls[1].head)
        assert.matches("GET /?p=/%26%0D%0AA HTTP/1.1\r\nHost: a.test\r\n", head, 1, true)
        assert.matches("\r\nX-Path: at /&%0D%0AA\r\n", head, 1, true)
        assert.matches("\r\nX-Original-URL: http://a.test/a/b\r\n", head, 1, true)
    end)

    it("needs the password too", function()
        assert.same({ backend = "main", calls = 1 }, outcome(200, "right"))
        assert.same({ status = 401, calls = 0 }, outcome(200, "wrong"))
        assert.same({ status = 403, calls = 1 }, outcome(403, "right"))
    end)

    it("needs only the password or the server with satisfy any", function()
        assert.same({ backend = "main", calls = 0 }, outcome(403, "right", { any = true }))
        assert.same({ backend = "main", calls = 1 }, outcome(200, "wrong", { any = true }))
        assert.same({ status = 401, calls = 1 }, outcome(403, "wrong", { any = true }))
    end)

    it("removes the client's headers if the client IP alone allows the request", function()
        -- With byAddress, a client that passes the route's IP allow-list needs no authentication.
        local result = send_request(403, "wrong", { any = true, byAddress = true })
        assert.equal("main", result.backend)
        assert.same({}, result.calls)
        assert.same({}, result.sent)
    end)
end)

describe("ext_authz", function()
    local function send_request(status, endpoint_count)
        local check = {
            to = { upstream = "server" },
            after = 0, -- none of the route's own header edits are applied before the call
            headers = {}, -- an empty list sends all request headers to the server
            copied = { "x-user" },
        }
        return run_filter({ ext_authz = { checks = { check } } }, {
            objects = { server = { count = endpoint_count } },
            answer = { status = status, headers = { ["x-user"] = { "ann" } }, body = "no" },
        })
    end

    it("admits with 200, and passes a refusal on", function()
        assert.same({ ["x-user"] = "ann" }, send_request(200, 1).sent)
        local result = send_request(401, 1)
        assert.equal(401, result.status)
        assert.equal("no", result.body)
        assert.is_nil(result.backend)
    end)

    it("answers 500 if the server has no endpoints", function()
        assert.equal(500, send_request(200, 0).status)
    end)
end)

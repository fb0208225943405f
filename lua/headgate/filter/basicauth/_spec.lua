local basic = require "headgate.filter.basicauth.basic"
local cache = require "headgate.filter.forwardauth.cache"
local crypt = require "headgate.filter.basicauth.crypt"
local digest = require "headgate.filter.basicauth.digest"
local hasher = require "headgate.filter.basicauth.hasher"
local own_route = require "headgate.route.own_route"

describe("the queue of password checks", function()
    local queue, work, checked
    before_each(function()
        checked = {}
        queue = hasher.new({
            spawn = function(f) work = f return true end,
            semaphore = {
                new = function() return { wait = coroutine.yield, post = function() end } end,
            },
        })
    end)

    --- @treturn function|nil gives the result after work(); nil if the check was refused
    local function ask(namespace, client, key)
        local request = coroutine.wrap(function()
            return queue:run({
                namespace = namespace, client = client, key = key,
                check = function()
                    checked[#checked + 1] = key
                    return key ~= "broken" or error("no thread", 0)
                end,
            })
        end)
        return request() and request
    end

    it("lets namespaces take turns, and checks the same password once", function()
        ask("a", "x", "a1")
        ask("a", "x", "a2")
        local again, broken = ask("a", "y", "a1"), ask("b", "x", "broken")
        work()
        assert.same({ "a1", "broken", "a2" }, checked)
        assert.is_true(again())
        assert.same({ nil, "no thread" }, { broken() })
    end)

    it("is bounded for a client and for a namespace", function()
        for i = 1, 200 do
            assert.equal(i <= 16, ask("a", "x", "a" .. i) ~= nil)
            assert.equal(i <= 128, ask("b", "x" .. i, "b" .. i) ~= nil)
        end
        work()
        assert.truthy(ask("a", "x", "later"))
    end)
end)

describe("an nginx without threads", function()
    it("checks a password itself, and then serves others for as long", function()
        local hash, now, slept = crypt.hash, 10, nil
        finally(function() crypt.hash = hash end)
        crypt.hash = function(password)
            now = now + 2
            return "$" .. password
        end
        local function same(text) return text end
        local function nothing() end
        local check = basic.new({
            ngx = {
                decode_base64 = same, update_time = nothing, sleep = function(s) slept = s end,
            },
            now = function() return now end, get = function() return "Basic ann:secret" end,
            sign = same, dict = { get = nothing, set = nothing },
            hasher = { run = function(_, job) return job.check() end },
        })
        assert.equal(200, check({}, { ann = "$secret" }))
        assert.equal(401, (check({ quoted_realm = "" }, { ann = "$other" })))
        assert.equal(2, slept)
    end)
end)

describe("a digest header", function()
    it("has tokens and quoted strings, each name once", function()
        assert.same({ a = 'x", y', b = "1" }, digest.parse('digest A="x\\", y",b = 1'))
        for _, text in ipairs({ "a=1, A=2", 'a="x\\"', "a", "a=", "=1" }) do
            assert.same({}, digest.parse("Digest " .. text))
        end
    end)
end)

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

describe("a URL that leads to the gateway", function()
    local function certified(authority)
        return { steps = { client_certificate = { authority = authority, subjects = {} } } }
    end

    local function find(route, host, target)
        local function same(text) return text end
        local request = { target = target or "/auth?a=1" }
        route.backend = "server"
        return own_route.find({
            ngx = { escape_uri = same, unescape_uri = same }, get = same,
            clients = { get = function() return { ipv4 = {}, ipv6 = {} } end },
            router = {
                host = function() return { name = host or "auth.test" } end,
                match = function() return route, { "x" } end,
            },
        }, "auth.test", request, { route = certified("ours") }), request
    end

    it("is sent as its route would send it", function()
        assert.same({ "server", { target = "/v1/x?a=1", host = "auth.test.inner", tls = true } },
            { find({ rewrite = { "/v1/", 1 }, peerHost = "$host.inner", pool = "_https" }) })
        assert.equal("server", (find(certified("ours"))))
        assert.equal("server", (find({ steps = { inspection = {}, error_pages = {} } })))
    end)

    it("passes no guard, and reaches no catch-all", function()
        for _, route in ipairs({
            { unavailable = true }, { clients = "nobody" }, { pool = "headgate_https_1" },
            { steps = { auth = {} } }, { steps = { unknown = {} } }, certified("theirs"),
            { steps = { error_pages = { missing = true } } },
        }) do
            assert.is_nil((find(route)))
        end
        assert.is_nil((find({}, "")))
        assert.is_nil((find({}, nil, "/auth/%2e/../open")))
    end)
end)

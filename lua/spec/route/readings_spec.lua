local ambiguity = require "headgate.route.protection.ambiguity"
local checks = require "headgate.route.protection.checks"
local readings = require "headgate.http.readings"
local router = require "headgate.route.router"

local function of(target)
    local list = readings.of_path(target)
    table.sort(list)
    return table.concat(list, " ")
end

describe("readings", function()
    it("are one for a path that only encodes text", function()
        assert.equal("/a b/caf\195\169:1", of("/a%20b/caf%c3%A9%3A1?/../%2F"))
        assert.equal("/", of("?a"))
    end)

    it("combine the steps of backends in every order", function()
        assert.equal("/a/../b /a//../b /a/b /b", of("/a//../b"))
        assert.equal("/ /a/.. /a/../b /a/..;/b /b", of("/a/..;/b"))
        assert.equal("/a%252Fb /a%2Fb /a/b", of("/a%252Fb"))
        assert.equal("/a /a%0ab", of("/a%0ab"))
        assert.equal("/a /a/ /a/.", of("/a/."))
    end)

    it("are bounded", function()
        assert.is_nil(readings.of_path("/%" .. ("25"):rep(300)))
    end)

    it("of a name leave out what a URL would", function()
        assert.is_true(readings.is_plain_name("[::1]"))
        assert.is_false(readings.is_plain_name("a.test."))
        assert.same({ { "x", "a.test" } }, { readings.of_name("x@a.test.") })
    end)
end)

describe("checks", function()
    local function cover(passed, wanted)
        local function set(route) return checks.of({ checks = checks.build(route) }) end
        return checks.cover(set(passed), set(wanted))
    end
    local function auth(conf, clients) return { steps = { auth = conf }, clients = clients } end
    local staff, server = { users = "staff", realm = "a" }, { target = "/auth" }

    it("count a step of an unknown kind", function()
        local route = { steps = { later = { a = 1 } } }
        assert.is_false(cover({}, route))
        assert.is_false(cover({ steps = { later = { a = 2 } } }, route))
        assert.is_true(cover(route, route))
        assert.is_true(cover({}, { steps = { cors = {} } }))
    end)

    it("differ by whom they admit", function()
        local wanted = auth({ password = staff })
        assert.is_true(cover(auth({ password = { users = "staff", realm = "b" } }), wanted))
        assert.is_false(cover(auth({ password = { users = "all", realm = "a" } }), wanted))
        assert.is_true(cover(auth({ password = staff, external = server }), wanted))
        assert.is_false(cover(wanted, auth({ password = staff, external = server })))
    end)

    it("are not passed where another one may stand in for them", function()
        local any = auth({ password = staff, any = true, byAddress = true }, "office")
        assert.is_false(cover(any, auth({ password = staff })))
        assert.is_false(cover(any, { clients = "office" }))
    end)

    it("differ where the server is asked about another object", function()
        local function asking(name)
            local route = auth({ external = { target = "/${ingress_name}" } })
            route.source = { "Ingress", "n", name }
            return route
        end
        assert.is_false(cover(asking("a"), asking("b")))
    end)
end)

describe("a route with closings", function()
    local function verdict(target, name, loose)
        local source = { "Ingress", "n", "i" }
        local host = router.build_host({
            name = "", prefix = { [""] = 1 }, lengths = { 0 },
            routes = { { backends = { "u" }, source = source, closings = { {
                type = "exact", path = "/Key", host = "a.test", except = {}, source = source,
            } } } },
        })
        local function get(variable) return ({ host = name, request_uri = target })[variable] end
        local hosts = { get = function() return host end, held = function() end }
        local own = ambiguity.new({
            router = router.new({ hosts = hosts, get = get }), loose = loose,
        })
        return own.refusal(own.judge({
            host = host, route = host[1], path = target,
            phase = { get = get, ngx = { req = { is_internal = function() end } } },
        }))
    end

    it("serves no other reading of what they close", function()
        assert.matches("is closed", verdict("/Key;a", "a.test"))
        assert.matches("is closed", verdict("/Key", "x@a.test"))
        assert.matches("is closed", verdict("/KEY/", "a.test", true))
        assert.is_nil(verdict("/KEY/", "a.test"))
        assert.is_nil(verdict("/Key;a", "b.test"))
    end)
end)

local ambiguity = require "headgate.route.protection.ambiguity"
local checks = require "headgate.route.protection.checks"
local readings = require "headgate.http.readings"
local router = require "headgate.route.router"

local function readings_of(target)
    local list = readings.of_path(target)
    table.sort(list)
    return table.concat(list, " ")
end

describe("readings", function()
    it("are unambiguous if a path only encodes ordinary characters", function()
        -- Both targets have only one reading. The query is not part of a reading.
        assert.equal("/a b/caf\195\169:1", readings_of("/a%20b/caf%c3%A9%3A1?/../%2F"))
        assert.equal("/", readings_of("?a"))
    end)

    it("cover every order of the backends' normalization steps", function()
        -- The steps include merging slashes, resolving dot segments, dropping ";parameters", and decoding once or twice.
        assert.equal("/a/../b /a//../b /a/b /b", readings_of("/a//../b"))
        assert.equal("/ /a/.. /a/../b /a/..;/b /b", readings_of("/a/..;/b"))
        assert.equal("/a%252Fb /a%2Fb /a/b", readings_of("/a%252Fb"))
        assert.equal("/a /a%0ab", readings_of("/a%0ab"))
        assert.equal("/a /a/ /a/.", readings_of("/a/."))
    end)

    it("are bounded", function()
        -- This path is percent-encoded 300 times over, so it has too many readings.
        assert.is_nil(readings.of_path("/%" .. ("25"):rep(300)))
    end)

    it("of a hostname include the parts that a URL parser would split it into", function()
        assert.is_true(readings.is_plain_name("[::1]"))
        assert.is_false(readings.is_plain_name("a.test."))
        assert.same({ { "x", "a.test" } }, { readings.of_name("x@a.test.") })
    end)
end)

describe("checks", function()
    local function implies(passed_route, other_route)
        local function checks_of(route) return checks.of({ checks = checks.build(route) }) end
        return checks.includes(checks_of(passed_route), checks_of(other_route))
    end
    local function auth(conf, clients) return { steps = { auth = conf }, clients = clients } end
    local staff = { users = "staff", realm = "a" }
    local server = { target = "/auth" }

    it("include any unknown filter, to be safe", function()
        local route = { steps = { later = { a = 1 } } } -- "later" is the name of a filter that this release does not know
        assert.is_false(implies({}, route))
        assert.is_false(implies({ steps = { later = { a = 2 } } }, route))
        assert.is_true(implies(route, route))
        assert.is_true(implies({}, { steps = { cors = {} } })) -- CORS is known not to be an access check
    end)

    it("are compared by the users that they allow, not by the realm", function()
        local wanted = auth({ password = staff })
        assert.is_true(implies(auth({ password = { users = "staff", realm = "b" } }), wanted))
        assert.is_false(implies(auth({ password = { users = "all", realm = "a" } }), wanted))
        assert.is_true(implies(auth({ password = staff, external = server }), wanted))
        assert.is_false(implies(wanted, auth({ password = staff, external = server })))
    end)

    it("do not count as passed under 'satisfy: any'", function()
        -- `any` and `byAddress` are the filter's form of ingress-nginx's annotation "satisfy: any".
        -- This route accepts either a password or an office address, so passing it proves neither.
        local any = auth({ password = staff, any = true, byAddress = true }, "office")
        assert.is_false(implies(any, auth({ password = staff })))
        assert.is_false(implies(any, { clients = "office" }))
    end)

    it("differ if the authentication URL contains different Ingress names", function()
        local function route_of_ingress(name)
            local route = auth({ external = { target = "/${ingress_name}" } })
            route.source = { "Ingress", "n", name }
            return route
        end
        assert.is_false(implies(route_of_ingress("a"), route_of_ingress("b")))
    end)
end)

describe("a route with denied paths", function()
    local function rejection_for(request_path, hostname, loose)
        local source = { "Ingress", "n", "i" }
        local host = router.build_host({
            name = "", prefix = { [""] = 1 }, lengths = { 0 },
            routes = { { backends = { "u" }, source = source, closings = { {
                type = "exact", path = "/Key", host = "a.test", except = {}, source = source,
            } } } },
        })
        local nginx_variables = { host = hostname, request_uri = request_path }
        local function get(variable) return nginx_variables[variable] end
        local hosts = { get = function() return host end, get_if_cached = function() end }
        local detector = ambiguity.new({
            router = router.new({ hosts = hosts, get = get }), loose = loose,
        })
        return detector.rejection_reason(detector.examine({
            host = host, route = host[1], path = request_path,
            phase = { get = get, ngx = { req = { is_internal = function() end } } },
        }))
    end

    it("rejects a request if any of its readings is denied", function()
        assert.matches("fails closed", rejection_for("/Key;a", "a.test"))
        assert.matches("fails closed", rejection_for("/Key", "x@a.test"))
        assert.matches("fails closed", rejection_for("/KEY/", "a.test", true))
        assert.is_nil(rejection_for("/KEY/", "a.test"))
        assert.is_nil(rejection_for("/Key;a", "b.test"))
    end)
end)

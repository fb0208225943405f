local access = require "headgate.route.access"
local claims = require "headgate.pdk.claims"
local exit = require "headgate.route.exit"
local fixture = require "spec.support.fixture"
local login_hosts = require "headgate.route.protection.login_hosts"
local plans = require "headgate.route.plan"
local run = require "spec.support.filter"
local services = require "headgate.pdk.services"
local stored_checks = require "headgate.route.stored_checks"

describe("the checks of a route", function()
    local function order_on(kind_of_route)
        local calls = {}
        local function kind(name)
            local function check(conf)
                calls[#calls + 1] = conf.list and conf.list[1].policy .. "." .. name or name
            end
            return { name = name, hooks = { access = check } }
        end
        local route = { made_by = { kind_of_route }, steps = {
            auth = {},
            a = { list = { { policy = "gateway", owner = 2 }, { policy = "route" } } },
            b = { list = { { policy = "config", owner = 1 }, { policy = "gateway", owner = 2 } } },
        } }
        route.plan = plans.build({ kind("auth"), kind("a"), kind("b") }, route)
        access.run({ route = route }, access.ROUTE)
        return table.concat(calls, " ")
    end

    it("run in the order of their owners", function()
        assert.equal("config.b gateway.a gateway.b auth route.a", order_on("Ingress"))
    end)

    it("begin with globalAuth where the route cannot opt out of it", function()
        assert.equal("auth config.b gateway.a gateway.b route.a", order_on("HTTPRoute"))
    end)
end)

describe("the exit", function()
    local function permitted(step)
        local purposes = {}
        for _, purpose in ipairs({ "backend", "copy", "error_page", "restart", "check" }) do
            purposes[#purposes + 1] = exit.permits({ step = step }, purpose, {}) and purpose or nil
        end
        return table.concat(purposes, " ")
    end

    it("permits a send by how far the checks have come", function()
        assert.equal("restart", permitted(nil))
        assert.equal("check", permitted({ owner = access.CONFIGURATION }))
        assert.equal("error_page restart check", permitted({ owner = access.ROUTE }))
        assert.equal("backend copy error_page restart", permitted(access.PASSED))
    end)

    it("lets the administrator's Service make any error page, unless it is protected", function()
        local r = { step = { owner = access.CONFIGURATION } }
        assert.is_true(exit.permits(r, "error_page", { of_administrator = true }))
        assert.is_false(
            exit.permits(r, "error_page", { of_administrator = true, protected = true }))
    end)

    it("cannot be skipped by a filter that calls a server", function()
        run({}) -- it leaves a fake ngx
        local pdk = services.new({ ngx = _G.ngx, config = {}, send = error })
        local response, err = pdk.call({}, {})
        assert.is_nil(response)
        assert.matches("no permit", err)
    end)
end)

describe("the hosts with a login", function()
    it("include those whose names overlap", function()
        local settings = { loginHosts = { "a.one.test", "*.two.test" } }
        for name, want in pairs({
            ["a.one.test"] = true, ["*.one.test"] = true, ["*.test"] = true, [""] = true,
            ["a.b.two.test"] = true, ["*.b.two.test"] = true,
            ["b.one.test"] = false, ["*.a.one.test"] = false, ["two.test"] = false,
        }) do
            assert.equal(want, login_hosts.includes(settings, name), name)
        end
        assert.is_false(login_hosts.includes({}, ""))
    end)
end)

describe("a stored check", function()
    local function resolved(name)
        local dict = fixture.dict()
        dict:safe_set("setting/large", "hash")
        dict:safe_set("body/hash", '{"list":[{"rules":[{"claims":[["sub","ann"]]}]}]}')
        local route = { steps = { stored = {}, allow = { list = { { stored = name } } } } }
        stored_checks.resolve({ dict = dict, decode = fixture.decode }, { stepped = route })
        claims.matcher(route.steps.allow.list[1].rules[1].claims, route)
        return route
    end

    it("has its values once in a worker, however many routes use it", function()
        local first = resolved("large")
        collectgarbage()
        assert.same({ ann = true }, claims.named(first).sub)
        assert.equal(claims.named(first).sub, claims.named(resolved("large")).sub)
    end)

    it("is never taken for an empty one", function()
        assert.error_matches(function() resolved("gone") end, "a policy is missing")
    end)
end)

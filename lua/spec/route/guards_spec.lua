local access = require "headgate.route.access"
local claims = require "headgate.pdk.claims"
local exit = require "headgate.route.exit"
local fixture = require "spec.support.fixture"
local login_hosts = require "headgate.route.protection.login_hosts"
local plans = require "headgate.route.plan"
local run_filter = require "spec.support.filter"
local services = require "headgate.pdk.services"
local stored_checks = require "headgate.route.stored_checks"

describe("the checks of a route", function()
    -- Run a route's access checks, and return their order as "<policy>.<filter>". For example, "config.b auth" means that the filter b has
    -- run for the policy "config", followed by the filter auth. auth stands for authentication by an annotation or by the setting
    -- globalAuth, so it has no policy.
    local function check_order(kind_of_route)
        local calls = {}
        local function fake_filter(name)
            local function check(conf)
                if conf.list then -- The hook is called once for each level, with only that level's policies.
                    calls[#calls + 1] = conf.list[1].policy .. "." .. name
                else
                    calls[#calls + 1] = name
                end
            end
            return { name = name, hooks = { access = check } }
        end
        -- `steps` has the configuration of each filter. The filters a and b are each used by two policies. `owner` is the level at which a
        -- policy is attached: 1 is the host's configuration, 2 is the Gateway, and the default is the route.
        local route = { made_by = { kind_of_route }, steps = {
            auth = {},
            a = { list = { { policy = "gateway", owner = 2 }, { policy = "route" } } },
            b = { list = { { policy = "config", owner = 1 }, { policy = "gateway", owner = 2 } } },
        } }
        route.plan = plans.build({ fake_filter("auth"), fake_filter("a"), fake_filter("b") }, route)
        access.run({ route = route }, access.ROUTE) -- run all checks, up to the level of the route
        return table.concat(calls, " ")
    end

    it("run in the order: host configuration, Gateway, route", function()
        assert.equal("config.b gateway.a gateway.b auth route.a", check_order("Ingress"))
    end)

    -- Unlike an Ingress, an HTTPRoute cannot opt out of globalAuth.
    it("begin with globalAuth where the route cannot opt out of it", function()
        assert.equal("auth config.b gateway.a gateway.b route.a", check_order("HTTPRoute"))
    end)
end)

-- route/exit.lua decides for which purposes a request may be sent on: to the backend, to a mirror ("copy"), to the Service that makes
-- error pages, through routing again ("restart"), or to an authentication server ("check").
-- r.step is the access check that is running. It is nil before the first check, and PASSED after the last.
describe("the permission to send a request on", function()
    local function permitted_purposes(step)
        local purposes = {}
        for _, purpose in ipairs({ "backend", "copy", "error_page", "restart", "check" }) do
            if exit.permits({ step = step }, purpose, {}) then
                purposes[#purposes + 1] = purpose
            end
        end
        return table.concat(purposes, " ")
    end

    it("depends on which access checks have run", function()
        assert.equal("restart", permitted_purposes(nil))
        -- While one of the administrator's checks runs, only an authentication server may see the request.
        assert.equal("check", permitted_purposes({ owner = access.CONFIGURATION }))
        assert.equal("error_page restart check", permitted_purposes({ owner = access.ROUTE }))
        assert.equal("backend copy error_page restart", permitted_purposes(access.PASSED))
    end)

    -- The last argument describes the Service that makes the error page. of_administrator means that it is the errorBackend of
    -- headgate.yaml. protected means that some route guards that Service with checks.
    it("lets the administrator's Service make any error page, unless it is protected", function()
        local r = { step = { owner = access.CONFIGURATION } }
        assert.is_true(exit.permits(r, "error_page", { of_administrator = true }))
        assert.is_false(
            exit.permits(r, "error_page", { of_administrator = true, protected = true }))
    end)

    it("cannot be skipped by a filter that calls a server", function()
        run_filter({}) -- installs a fake ngx as a side effect
        local pdk = services.new({ ngx = _G.ngx, config = {}, send = error }) -- Really sending a request would fail the test.
        local response, err = pdk.call({}, {}) -- the filter has not asked for a permit with r:permit()
        assert.is_nil(response)
        assert.matches("no permit", err)
    end)
end)

describe("the hosts with a login", function()
    it("include every hostname that overlaps with one of them through a wildcard", function()
        local settings = { loginHosts = { "a.one.test", "*.two.test" } }
        for name, want in pairs({
            ["a.one.test"] = true, ["*.one.test"] = true, ["*.test"] = true, [""] = true, -- "" is the catch-all host
            ["a.b.two.test"] = true, ["*.b.two.test"] = true,
            ["b.one.test"] = false, ["*.a.one.test"] = false, ["two.test"] = false,
        }) do
            assert.equal(want, login_hosts.includes(settings, name), name)
        end
        assert.is_false(login_hosts.includes({}, ""))
    end)
end)

-- The configuration of a large check is stored once under its own name, and routes refer to it with { stored = name }.
describe("a stored check", function()
    local function route_with_stored_check(name)
        local dict = fixture.dict()
        -- The name "large" points to a hash, under which the check is stored. The check allows only the user (claim "sub") ann.
        dict:safe_set("setting/large", "hash")
        dict:safe_set("body/hash", '{"list":[{"rules":[{"claims":[["sub","ann"]]}]}]}')
        local route = { steps = { stored = {}, allow = { list = { { stored = name } } } } }
        -- resolve() replaces the reference with the stored check. It expects a route with filters in the field `stepped`.
        stored_checks.resolve({ dict = dict, decode = fixture.decode }, { stepped = route })
        claims.matcher(route.steps.allow.list[1].rules[1].claims, route) -- builds the sets that claims.needed_by() returns
        return route
    end

    it("shares one set of values between all routes that use it", function()
        local first = route_with_stored_check("large")
        collectgarbage() -- The shared set must survive a collection while a route uses it.
        -- needed_by maps each claim to the values that the route checks for. assert.equal compares tables by identity.
        assert.same({ ann = true }, claims.needed_by(first).sub)
        assert.equal(claims.needed_by(first).sub, claims.needed_by(route_with_stored_check("large")).sub)
    end)

    it("raises an error if it is missing, instead of counting as empty", function()
        assert.error_matches(function() route_with_stored_check("gone") end, "a policy is missing")
    end)
end)

local fixture = require "spec.support.fixture"
local label = require("headgate.telemetry.metrics").label
local router = require "headgate.route.router"
local rule_hosts = require "headgate.route.matching.hosts"
local state = require "headgate.shared.state"

local LISTENER = "shop/edge/http"
local POINTER = "host/a.test/" .. LISTENER

local function source(service)
    return { "HTTPRoute", "shop", "web", service, "80" }
end

local function page(kind, path, service)
    return {
        rules = { { type = kind, path = path, regex = { path }, to = { 1 } } },
        routes = { { backends = { service }, source = source(service) } },
    }
end

describe("the hosts of a Gateway's listener", function()
    local dict, report, view, hosts, own, stamp, decoded

    local function store(hash, body)
        dict:safe_set("body/" .. hash, fixture.encode(body))
    end

    local function push(hash, pages)
        store(hash, { routes = {}, pages = pages })
        dict:safe_set(POINTER, hash)
        stamp = stamp + 1
    end

    local function ask(path)
        local route, _, err = own:match(own:host_on(LISTENER, "a.test", stamp), path)
        return route and route.backend or err
    end

    before_each(function()
        dict, report, stamp, decoded = fixture.dict(), fixture.report(), 0, 0
        view = state.new({
            dict = dict, meta = fixture.dict(), counters = fixture.counters(), report = report,
            decode = fixture.decode,
        })
        hosts = view:kind("host", rule_hosts.builder({
            route = router.build_route, dict = dict, decode = function(text)
                decoded = decoded + 1
                return fixture.decode(text)
            end,
        }))
        own = router.new({ hosts = hosts, re_find = function() return nil, nil, "match limit" end })
        store("old", page("prefix", "/a", "old"))
        store("new", page("prefix", "/a", "new"))
        store("root", page("prefix", "", "root"))
        push("1", { "old", "root" })
    end)

    it("decode only the page that has changed", function()
        assert.equal("old", ask("/a"))
        push("2", { "new", "root" })
        assert.same({ "new", "root" }, { ask("/a"), ask("/b") })
        assert.equal(3, decoded)
    end)

    it("put a changed page in its place", function()
        assert.equal("root", ask("/b"))
        store("other", page("prefix", "", "other"))
        push("2", { "old", "other" })
        assert.same({ "old", "other" }, { ask("/a"), ask("/b") })
        push("3", { "new", "other" })
        assert.same({ "new", "other" }, { ask("/a"), ask("/b") })
    end)

    it("keep their indexes only while no path changes", function()
        local function index() return own:host_on(LISTENER, "a.test", stamp).prefix end
        local first = index()
        push("2", { "new", "root" })
        assert.equal(first, index())
        store("moved", page("prefix", "/b", "moved"))
        push("3", { "moved", "root" })
        assert.same({ "root", "moved" }, { ask("/a"), ask("/b/c") })
        store("exact", page("exact", "/b", "exact"))
        push("4", { "exact", "root" })
        assert.same({ "exact", "root" }, { ask("/b"), ask("/b/c") })
    end)

    it("follow a push that drops a page while they are read", function()
        function dict:get(key)
            if key == "body/old" then
                push("2", { "new", "root" })
                return nil
            end
            return self.values[key]
        end
        assert.equal("new", ask("/a"))
        assert.same({}, report.errors)
    end)

    it("are known to requests on their way until the sweep after their deletion", function()
        local id = "a.test/" .. LISTENER
        local host = hosts:get(id, stamp)
        dict:delete(POINTER)
        view.meta:safe_set("deletes", 1)
        assert.is_nil(hosts:get(id, stamp + 1) or hosts:get(id, stamp + 2))
        assert.equal(host, hosts:last(id))
        view:sweep()
        assert.is_nil(hosts:last(id))
    end)

    it("are never served without one of their pages", function()
        dict:delete("body/old")
        assert.same({ nil, true }, { own:host_on(LISTENER, "a.test", stamp) })
    end)

    it("give a request to no other rule when a regex fails on it", function()
        store("regex", page("regex", "/(a+)+", "regex"))
        push("2", { "regex", "root" })
        assert.equal("match limit", ask("/aaa"))
    end)

    it("have no path for Lua that knows only Ingresses", function()
        assert.is_nil(own:match(router.build_host(page("prefix", "", "root")), "/"))
    end)

    it("keep the series of their routes in the metrics", function()
        function dict.get_keys() error("listing all keys stalls the workers of a large site") end
        local listeners = { covering = function() return { [LISTENER] = true } end }
        local has = rule_hosts.label_finder({ state = view, hosts = hosts, listeners = listeners })
        assert.is_true(has("a.test", label("a.test", source("old"))))
        assert.is_true(has("a.test", label("a.test")))
        assert.is_false(has("a.test", label("a.test", source("new"))))
        assert.is_false(has("b.test", label("b.test", source("old"))))
    end)
end)

local fixture = require "spec.support.fixture"
local label = require("headgate.telemetry.series_label").label
local router = require "headgate.route.router"
local rule_hosts = require "headgate.route.matching.hosts"
local state = require "headgate.shared.state"

-- These tests check how a worker loads and updates the rules of one virtual host, a.test on a Gateway listener.
local LISTENER = "shop/edge/http"
local HOST_KEY = "host/a.test/" .. LISTENER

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
    local dict, report, worker_state, hosts, test_router, config_version, decode_count

    local function store_object(hash, body)
        dict:safe_set("body/" .. hash, fixture.encode(body))
    end

    -- Plain names serve as content hashes here.
    local function update_host(hash, pages)
        store_object(hash, { routes = {}, pages = pages })
        dict:safe_set(HOST_KEY, hash)
        config_version = config_version + 1
    end

    local function backend_for(path)
        local host = test_router:host_on(LISTENER, "a.test", config_version)
        local route, _, err = test_router:match(host, path)
        return route and route.backend or err
    end

    before_each(function()
        dict = fixture.dict()
        report = fixture.report()
        config_version = 0
        decode_count = 0
        worker_state = state.new({
            dict = dict, meta = fixture.dict(), counters = fixture.counters(), report = report,
            decode = fixture.decode,
        })
        hosts = worker_state:kind("host", rule_hosts.builder({
            route = router.build_route, dict = dict, decode = function(text)
                decode_count = decode_count + 1
                return fixture.decode(text)
            end,
        }))
        test_router = router.new({ hosts = hosts, re_find = function() return nil, nil, "match limit" end })
        -- Each page is named after the Service to which it leads. At first, the host sends /a to "old", and all other paths to "root".
        store_object("old", page("prefix", "/a", "old"))
        store_object("new", page("prefix", "/a", "new"))
        store_object("root", page("prefix", "", "root"))
        update_host("1", { "old", "root" })
    end)

    it("decode only the page that has changed", function()
        assert.equal("old", backend_for("/a"))
        update_host("2", { "new", "root" })
        assert.same({ "new", "root" }, { backend_for("/a"), backend_for("/b") })
        assert.equal(3, decode_count) -- "old", "root" and "new", each once
    end)

    it("keep the order of their pages when one changes", function()
        assert.equal("root", backend_for("/b"))
        store_object("other", page("prefix", "", "other"))
        update_host("2", { "old", "other" })
        assert.same({ "old", "other" }, { backend_for("/a"), backend_for("/b") })
        update_host("3", { "new", "other" })
        assert.same({ "new", "other" }, { backend_for("/a"), backend_for("/b") })
    end)

    it("try a higher tier only if no rule of a lower one matches", function()
        local function store_tier(tier, kind, path, service)
            local stored = page(kind, path, service)
            stored.rules[1].tier = tier
            store_object(service, stored)
        end
        store_tier(1, "exact", "/a/b", "hidden")
        store_tier(1, "prefix", "/b", "wildcard")
        store_tier(3, "prefix", "/b/c", "also hidden")
        store_tier(3, "prefix", "", "any")
        update_host("2", { "old", "hidden", "wildcard", "also hidden", "any" })
        assert.same({ "old", "wildcard", "any" }, { backend_for("/a/b"), backend_for("/b/c"), backend_for("/c") })
        store_tier(3, "prefix", "", "edited")
        update_host("3", { "old", "hidden", "wildcard", "also hidden", "edited" })
        assert.equal("edited", backend_for("/c"))
        assert.equal(3, #test_router:chain(test_router:host_on(LISTENER, "a.test", config_version)))
    end)

    it("let a placeholder with a regex take only the requests that it matches", function()
        test_router = router.new({ hosts = hosts, re_find = function(path, pattern) return path:find("^" .. pattern) end })
        local placeholder = page("regex", "/b/%d+$", "closed")
        placeholder.rules[1].vague = true
        store_object("closed", placeholder)
        update_host("2", { "closed", "root" })
        assert.same({ "closed", "root" }, { backend_for("/b/7"), backend_for("/b/c") })
    end)

    it("keep their indexes only while no path changes", function()
        -- An update that changes only a backend must reuse the index of path prefixes.
        local function index() return test_router:host_on(LISTENER, "a.test", config_version).prefix end
        local first = index()
        update_host("2", { "new", "root" })
        assert.equal(first, index())
        -- If a path or its type changes, the index must be built again.
        store_object("moved", page("prefix", "/b", "moved"))
        update_host("3", { "moved", "root" })
        assert.same({ "root", "moved" }, { backend_for("/a"), backend_for("/b/c") })
        store_object("exact", page("exact", "/b", "exact"))
        update_host("4", { "exact", "root" })
        assert.same({ "exact", "root" }, { backend_for("/b"), backend_for("/b/c") })
    end)

    it("switch to the new version if an update removes a page during decoding", function()
        -- Imitate an update that arrives just when the worker wants to read the page "old", and that has removed that page.
        function dict:get(key)
            if key == "body/old" then
                update_host("2", { "new", "root" })
                return nil
            end
            return self.values[key]
        end
        assert.equal("new", backend_for("/a"))
        assert.same({}, report.errors)
    end)

    it("stay available to requests in flight after deletion, until the next sweep", function()
        local id = "a.test/" .. LISTENER
        local host = hosts:get(id, config_version)
        dict:delete(HOST_KEY)
        worker_state.meta:safe_set("deletes", 1) -- tells the workers that an object was deleted
        assert.is_nil(hosts:get(id, config_version + 1))
        assert.is_nil(hosts:get(id, config_version + 2))
        assert.equal(host, hosts:last(id))
        worker_state:sweep()
        assert.is_nil(hosts:last(id))
    end)

    it("are reported as broken if a page is missing", function()
        dict:delete("body/old")
        local host, is_broken = test_router:host_on(LISTENER, "a.test", config_version)
        assert.is_nil(host)
        assert.is_true(is_broken)
    end)

    it("do not fall through to the next rule when a regex fails", function()
        store_object("regex", page("regex", "/(a+)+", "regex"))
        update_host("2", { "regex", "root" })
        assert.equal("match limit", backend_for("/aaa"))
    end)

    it("match nothing if an older release decodes them as Ingress hosts", function()
        -- build_host is the builder for Ingress hosts, which an older release would apply to this JSON.
        assert.is_nil(test_router:match(router.build_host(page("prefix", "", "root")), "/"))
    end)

    it("report which metrics labels still exist, without scanning the dict", function()
        function dict.get_keys() error("listing all keys stalls the workers of a large site") end
        local listeners = { covering = function() return { [LISTENER] = true } end }
        local has_label = rule_hosts.label_finder({ state = worker_state, hosts = hosts, listeners = listeners })
        assert.is_true(has_label("a.test", label("a.test", source("old"))))
        assert.is_true(has_label("a.test", label("a.test")))
        assert.is_false(has_label("a.test", label("a.test", source("new"))))
        assert.is_false(has_label("b.test", label("b.test", source("old"))))
    end)
end)

local listeners = require "headgate.listener.listeners"

--- Make the listeners of a worker whose pushed state has two classes, and these hosts.
local function with_hosts(hosts, gateway_ports)
    local ports = {
        addresses = {}, ports = {},
        classes = {
            { name = "external", addresses = { "192.0.2.10", "2001:db8::10" } },
            { name = "internal", addresses = { "10.0.0.10" }, defaultCertificate = "edge/corp" },
        },
    }
    local state = {
        kind = function(_, _, build)
            return { get = function(_, name) return name == "ports" and build(ports) or nil end }
        end,
    }
    local all = listeners.new({
        state = state, config = { gateway_ports = gateway_ports or {} },
        has_host = function(name) return hosts[name] == true end,
    })
    assert.truthy(all:in_use(1))
    return all
end

describe("the addresses of classes", function()
    it("lead to their class and its default certificate", function()
        local all = with_hosts({})
        assert.equal("external", all:port("2001:db8::10", 443).class)
        assert.equal("edge/corp", all:port("10.0.0.10", 443).certificate)
        assert.is_nil(all:port("192.0.2.11", 443))
    end)

    it("serve nothing on a port that was opened for a Gateway", function()
        local all = with_hosts({}, { "0.0.0.0:8080" })
        assert.equal(listeners.CLOSED, all:port("10.0.0.10", 8080))
        assert.equal("internal", all:port("10.0.0.10", 80).class)
    end)

    it("answer the ACME challenges of their own hosts only", function()
        local all = with_hosts({
            ["wiki.test/@internal"] = true, ["shop.test"] = true, ["shop.test/@external"] = true,
        })
        local function withholds(address, name)
            return all:withholds(all:port(address, 80), name, 1)
        end
        assert.is_false(withholds("10.0.0.10", "wiki.test"))
        assert.is_true(withholds("192.0.2.10", "wiki.test"))
        assert.is_true(withholds("192.0.2.11", "wiki.test"))
        assert.is_true(withholds("10.0.0.10", "shop.test"))
        assert.is_false(withholds("192.0.2.10", "shop.test"))
        assert.is_false(withholds("192.0.2.11", "shop.test"))
        assert.is_false(withholds("192.0.2.11", "of-a-gateway.test"))
    end)
end)

describe("the listeners that cover a host name", function()
    local function covering(name, pushed)
        local function kind(_, _, build)
            return { get = function(_, key) return pushed[key] and build(pushed[key], key) end }
        end
        local all = listeners.new({ state = { kind = kind }, config = { gateway_ports = {} } })
        return all:covering(name, 1)
    end

    it("are found on all ports", function()
        local pushed = {
            ports = { addresses = {}, ports = { "0.0.0.0:80", "[::]:443", "0.0.0.0:81" } },
            ["port/0.0.0.0:80"] = { listeners = { [""] = "any", ["b.test"] = "other" } },
            ["port/[::]:443"] = { listeners = { ["*.test"] = "wide", ["a.shop.test"] = "exact" } },
        }
        assert.same({ any = true, wide = true, exact = true }, covering("a.shop.test", pushed))
        assert.same({ any = true, wide = true }, covering("*.shop.test", pushed))
        assert.same({ any = true }, covering("", pushed))
    end)

    it("are none without a Gateway", function()
        assert.same({}, covering("a.test", {}))
    end)
end)

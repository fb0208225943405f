local balancer = require "headgate.upstream.balancer"
local crowd = require "spec.support.crowd"
local fixture = require "spec.support.fixture"
local peers_fixture = require "spec.support.peers_fixture"

local TESTER, STRANGER = "\10\0\5\1", "\10\0\6\1"
local TEST_CLIENTS = { ipv4 = { 0x0a000500, 0x0a000600 }, ipv6 = {} }

local function digest(text)
    return ("%08x%08x"):format(fixture.crc32(text), fixture.crc32(text .. "2")):rep(2)
end

--- A cluster whose peers are "blue:1", "blue:2" and so on. The weight may be "standby".
local function cluster(name, weight, pods)
    local share = { name = name, weight = tonumber(weight), standby = weight == "standby" }
    share.peers = {}
    for i = 1, pods do
        share.peers[i] = name .. ":" .. i
    end
    return share
end

local function cluster_of(address)
    return address and address:match("^%a+") or "none"
end

--- One worker with one upstream, which has the given settings.
local function gateway(settings, random)
    local proxy, var = peers_fixture.proxy(), {}
    local bindings = peers_fixture.dict(proxy.clock)
    bindings.set = bindings.safe_set
    local ngx = {
        var = var, ctx = {}, md5 = digest, get_phase = function() return "balancer" end,
        hmac_sha1 = function(key, text) return digest(key .. text) end,
        encode_base64 = function(text) return text .. text:sub(1, #text / 3) end,
    }
    local build = balancer.builder({
        crc32 = fixture.crc32, random = random or crowd.random(), now = proxy.clock.now, ngx = ngx,
        peers = peers_fixture.worker(proxy), get = fixture.reader(var), dict = bindings,
        activity = { record = function() end },
    })
    local g = { clock = proxy.clock }

    --- With one cluster, this pushes an upstream without the field clusters.
    function g.push(...)
        local shares, pushed = { ... }, setmetatable({ peers = {} }, { __index = settings })
        for _, share in ipairs(shares) do
            table.move(share.peers, 1, #share.peers, #pushed.peers + 1, pushed.peers)
            for i = 1, #share.peers do
                pushed.pods = pushed.pods or {}
                table.insert(pushed.pods, share.pods and share.pods[i] or "")
            end
        end
        if #shares > 1 then
            pushed.clusters = { shares = shares, first = "blue", testClients = TEST_CLIENTS }
        end
        g.upstream = build(pushed, "shop/web/80", g.upstream)
    end

    function g.request(client, tried)
        var.cookie_s, var.headgate_cookie = client.cookie, nil
        var.binary_remote_addr = client.ip or STRANGER
        var.http_headgate_cluster = client.header
        var.uri = client.uri
        ngx.ctx = {}
        g.upstream.runtime:look()
        local peer = g.upstream.affinity:pick(g.upstream, { tried = tried }, balancer.pick)
        client.cookie = (var.headgate_cookie or ""):match("^s=([^;]+)") or client.cookie
        return peer and peer.address, peer
    end

    --- How many of some new clients each cluster gets.
    function g.spread(requests, counts)
        counts = counts or {}
        for i = 1, requests do
            local name = cluster_of(g.request({ uri = "/" .. i, ip = "client " .. i }))
            counts[name] = (counts[name] or 0) + 1
        end
        return counts
    end

    function g.eject(name, pods)
        for i = 1, pods do
            g.upstream.runtime:eject(g.upstream.clusters.by_name[name].ready[i], "failed")
        end
    end

    return g
end

local BY_URI = { algorithm = "chash", hash = { { "variable", "uri" } } }
local STICKY = {
    ["a balanced cookie"] = { cookie = { name = "s", key = "secret" } },
    ["a persistent cookie"] = { cookie = { name = "s", key = "secret", persistent = true } },
    ["a balanced cookie of ingress-nginx"] = { cookie = { name = "s" }, sameEndpoints = true },
    ["a persistent cookie of ingress-nginx"] = {
        cookie = { name = "s", persistent = true }, sameEndpoints = true,
    },
    ["the client IP"] = { clientIP = 3600 },
}

describe("several clusters", function()
    for _, algorithm in ipairs({ "round_robin", "random", "least_conn", "p2c", "ewma", "chash" }) do
        it("share by weight and not by pods, with 16 workers and " .. algorithm, function()
            local counts, random = {}, crowd.random()
            for _ = 1, 16 do
                local g = gateway({ algorithm = algorithm }, random)
                g.push(cluster("blue", 90, 1), cluster("green", 10, 9), cluster("new", 0, 3))
                g.spread(625, counts)
            end
            assert.near(1000, counts.green, 30)
            assert.equal(10000, counts.green + counts.blue)
        end)
    end

    it("move only the shifted part of the keys of a hash", function()
        local before, after = gateway(BY_URI), gateway(BY_URI)
        before.push(cluster("blue", 100, 3))
        after.push(cluster("blue", 90, 3), cluster("green", 10, 3))
        local moved = 0
        for i = 1, 10000 do
            local address = after.request({ uri = "/" .. i })
            if address ~= before.request({ uri = "/" .. i }) then
                moved = moved + 1
                assert.equal("green", cluster_of(address))
            end
        end
        assert.near(1000, moved, 200)
    end)

    it("judge panic mode for each cluster", function()
        local g = gateway({})
        g.push(cluster("blue", 50, 20), cluster("green", 50, 1))
        g.eject("blue", 15)
        assert.is_true(g.upstream.runtime.panic)
        assert.near(50, g.spread(100).blue, 2)
        g.eject("blue", 20)
        assert.is_false(g.upstream.runtime.panic)
        assert.same({ green = 100 }, g.spread(100))
        g.clock.at = g.clock.at + 60
        assert.near(50, g.spread(100).blue, 2)
    end)

    it("use a standby only while the others have no healthy peer, and weight 0 never", function()
        local g = gateway({ down = { "blue:2" } })
        g.push(cluster("blue", 50, 2), cluster("empty", 50, 0), cluster("green", "standby", 1),
            cluster("new", 0, 2))
        assert.same({ blue = 20 }, g.spread(20))
        g.eject("blue", 1)
        assert.same({ green = 20 }, g.spread(20))
        g.eject("green", 1)
        local counts = g.spread(200)
        assert.equal(200, counts.blue + counts.green)
        assert.is_nil((g.request({}, { ["blue:1"] = true, ["blue:2"] = true, ["green:1"] = true })))
    end)

    it("retry in another cluster at once, and in a standby after two failures", function()
        local g = gateway({})
        g.push(cluster("blue", 99, 9), cluster("green", 1, 1))
        assert.equal("green:1", (g.request({}, { ["blue:1"] = true })))
        g.push(cluster("blue", 99, 9), cluster("green", "standby", 1))
        assert.equal("blue", cluster_of(g.request({}, { ["blue:1"] = true })))
        assert.equal("green:1", (g.request({}, { ["blue:1"] = true, ["blue:2"] = true })))
    end)

    it("prefer a second connection to a healthy NodePort to a dead cluster", function()
        local g = gateway({ reconnectMs = 250, down = { "blue:1", "blue:2" } })
        g.push(cluster("blue", 50, 2), cluster("green", 50, 1))
        assert.equal("green:1", (g.request({}, { ["green:1"] = true })))
    end)

    it("count only the capacity of the clusters that serve", function()
        local g = gateway({ limits = { peer = 1 } })
        g.push(cluster("blue", 99, 1), cluster("green", 1, 1), cluster("spare", "standby", 5))
        local runtime = g.upstream.runtime
        assert.equal(2, runtime.open)
        for _, expected in ipairs({ { green = 5 }, { none = 5 } }) do
            local peer = runtime.ready[expected.green and 1 or 2]
            assert.is_true(runtime:enter(peer))
            assert.is_false(runtime:enter(peer))
            assert.same(expected, g.spread(5))
        end
    end)

    it("obey the test header only from the test networks, and not in own calls", function()
        local g = gateway({})
        g.push(cluster("blue", 100, 1), cluster("empty", 0, 0), cluster("green", 0, 1))
        assert.equal("blue:1", (g.request({ header = "green", ip = STRANGER })))
        assert.equal("green:1", (g.request({ header = "green", ip = TESTER })))
        assert.equal("blue:1", balancer.pick(g.upstream, {}).address)
        assert.is_nil((g.request({ header = "green", ip = TESTER }, { ["green:1"] = true })))
        for _, name in ipairs({ "empty", "gren", "" }) do
            assert.is_nil((g.request({ header = name, ip = TESTER })))
            assert.equal(1, g.upstream.count)
        end
    end)

    it("keep the share of a cluster whose tries failed only for test requests", function()
        for ip, share in pairs({ [TESTER] = 50, [STRANGER] = 0 }) do
            local g = gateway({})
            g.push(cluster("blue", 100, 1), cluster("green", 0, 1))
            for _ = 1, 5 do
                g.request({ header = "green", ip = ip })
                g.upstream.runtime:failed("green:1", 502, "-", "")
            end
            g.push(cluster("blue", 50, 1), cluster("green", 50, 1))
            assert.near(share, g.spread(100).green or 0, 2)
        end
    end)

    it("have no endpoints if all are at weight 0, except for a test", function()
        local g = gateway({})
        g.push(cluster("blue", 100, 0), cluster("green", 0, 2))
        assert.equal(0, g.upstream.count)
        g.request({ header = "green", ip = TESTER })
        assert.equal(2, g.upstream.count)
    end)

    it("free the clusters of earlier pushes", function()
        local g = gateway(STICKY["a balanced cookie"])
        local first = setmetatable({}, { __mode = "v" })
        for pods = 9, 1, -1 do
            g.push(cluster("blue", 100, pods), cluster("green", 0, 1))
            g.request({})
            first[1] = pods == 9 and g.upstream.clusters.by_name.blue or first[1]
        end
        require("jit").flush() -- traces refer to the functions that they have called
        collectgarbage()
        assert.is_true(first[1] == nil)
    end)

    for name, settings in pairs(STICKY) do
        it("keep sessions by " .. name .. " when pods replace their NodePorts", function()
            local g, clients = gateway(settings), {}
            local blue, green = cluster("blue", 0, 3), cluster("green", 100, 3)
            green.pods = blue.peers -- both clusters have the same pod addresses
            g.push(blue, green)
            for i = 1, 100 do
                clients[i] = { ip = "client " .. i }
                local address, peer = g.request(clients[i])
                assert.equal("green", cluster_of(address))
                assert.equal(address, (g.request(clients[i])))
                clients[i].pod = peer.pod
            end
            g.push({ peers = green.pods })
            for _, client in ipairs(clients) do
                assert.equal(client.pod, (g.request(client)))
            end
        end)

        it("move no session by " .. name .. " to an equal pod of another cluster", function()
            local g, client = gateway(settings), {}
            local blue, green = cluster("blue", 0, 1), cluster("green", 100, 1)
            green.pods = blue.peers
            g.push(blue, green)
            g.request(client)
            g.push(blue, { name = "green", weight = 100, peers = { "green:2" } })
            assert.equal("green:2", (g.request(client)))
        end)

        it("keep sessions by " .. name .. " while a cluster is replaced", function()
            local g, clients = gateway(settings), {}
            local function arrive()
                local on_green = 0
                for _ = 1, 100 do
                    local client = { ip = "client " .. #clients }
                    client.peer = g.request(client)
                    on_green = on_green + (cluster_of(client.peer) == "green" and 1 or 0)
                    table.insert(clients, client)
                end
                return on_green
            end
            g.push(cluster("blue", 100, 3))
            arrive()
            for _, weight in ipairs({ 0, 50, 100, 0 }) do
                g.push(cluster("blue", 100 - weight, 3), cluster("green", weight, 2))
                for _, client in ipairs(clients) do
                    assert.equal(client.peer, (g.request(client)))
                end
                assert.near(weight, arrive(), weight == 50 and 15 or 0)
            end
            g.push(cluster("green", 100, 2))
            for _, client in ipairs(clients) do
                assert(g.request(client) == client.peer or cluster_of(client.peer) == "blue")
            end
        end)

        it("move a session by " .. name .. " when its peer at weight 0 fails", function()
            local g, client = gateway(settings), {}
            g.push(cluster("blue", 100, 3), cluster("green", 0, 1))
            local own = g.request(client)
            g.push(cluster("blue", 0, 3), cluster("green", 100, 1))
            assert.equal(own, (g.request(client)))
            assert.equal(2, g.upstream.count) -- so the balancer allows a retry
            assert.equal("green:1", (g.request(client, { [own] = true })))
            assert.equal(own, (g.request(client))) -- one lost connection does not end the session
            g.eject("blue", 3)
            assert.equal("green:1", (g.request(client)))
        end)

        it("let the test header override a session by " .. name, function()
            local g, client = gateway(settings), { ip = TESTER }
            g.push(cluster("blue", 100, 3), cluster("green", 0, 3))
            g.request(client)
            client.header = "green"
            local tested = g.request(client)
            assert.equal("green", cluster_of(tested))
            assert.equal(tested, (g.request(client)))
            assert.equal("blue", cluster_of(g.request({ ip = TESTER })))
        end)

        it("keep made-up cookies away from weight 0, with " .. name, function()
            local g = gateway(settings)
            g.push(cluster("blue", 0, 3), cluster("green", 100, 1))
            local of_ingress_nginx = digest("shop-web-80blue:1") .. "|x"
            for _, cookie in ipairs({ "blue", "0123456789abcdef", "1|x", of_ingress_nginx }) do
                assert.equal("green:1", (g.request({ cookie = cookie })))
            end
        end)
    end
end)

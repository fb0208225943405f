-- Tests the algorithm "adaptive" together with its estimate, upstream/backlog.lua. The peers come from the real builder, and the requests
-- end in the real registry.
local builder = require "headgate.upstream.builder"
local crowd = require "spec.support.crowd"
local peers_fixture = require "spec.support.peers_fixture"
local selection = require "headgate.upstream.selection"

local ID = "shop/web/80"
local HANGS = false

describe("adaptive", function()
    local proxy, worker, build, upstream

    local function load(config)
        upstream = build(config, ID, upstream)
    end

    before_each(function()
        proxy = peers_fixture.proxy()
        worker = peers_fixture.worker(proxy)
        build = builder.new({ crc32 = crowd.hash, random = crowd.random(), now = proxy.clock.now, peers = worker })
        upstream = nil
        load({ peers = { "a", "b", "c" } })
    end)

    local function peer_named(address)
        return upstream.runtime.ready[address:byte() - ("a"):byte() + 1]
    end

    local function backlog_of(address)
        return worker.backlog.cells[peer_named(address).cell_index].backlog
    end

    local requests = 0
    local function send(peer)
        requests = requests + 1
        proxy.request_key = requests
        worker.backlog.add_request(peer.cell_index)
        return requests
    end

    local function complete(request, status, variables)
        proxy.request_key = request
        worker:finished(ID, status, peers_fixture.reader(variables or {}))
    end

    --- Send requests one after another, and count them by peer. A response is a status, HANGS, or the nginx variables of a 200.
    local function visits(count, response_by_address, ctx)
        local counts = { a = 0, b = 0, c = 0 }
        for _ = 1, count do
            local peer = selection.pick(upstream, ctx or { adapts = true })
            local request, response = send(peer), response_by_address[peer.address]
            counts[peer.address] = (counts[peer.address] or 0) + 1
            if type(response) == "table" then
                complete(request, 200, response)
            elseif response ~= HANGS then
                complete(request, response or 200)
            end
        end
        return counts
    end

    it("takes turns while no peer is behind", function()
        assert.same({ a = 8, b = 8, c = 8 }, visits(24, {}))
    end)

    it("leaves every eighth turn to a peer that does not respond", function()
        assert.near(30, visits(3 * 8 * 30, { a = HANGS }).a, 3)
    end)

    it("gives no peer more than one and a half times its share", function()
        assert.near(150, visits(300, { b = HANGS, c = HANGS }).a, 1)
    end)

    it("finds an idle peer among many", function()
        local addresses = { "a" }
        for i = 2, 50 do
            addresses[i] = "pod" .. i
        end
        load({ peers = addresses })
        assert.near(10, visits(50 * 8 * 10, { a = HANGS }).a, 2)
    end)

    it("keeps to the weights, and bounds the shares by them", function()
        load({ peers = { "a", "b", "c" }, weights = { 1, 2, 300 } })
        assert.same({ a = 2, b = 4, c = 600 }, visits(606, {}))
        load({ peers = { "a", "b", "c" }, weights = { 4, 1, 1 } })
        local counts = visits(600, { a = HANGS })
        assert.near(150, counts.b, 8)
        assert.near(150, counts.c, 8)
    end)

    it("forgets three quarters of the requests that a completed one has overtaken", function()
        local open = {}
        for i = 1, 10 do
            open[i] = send(peer_named("a"))
        end
        complete(open[1], 200)
        assert.equal(9, backlog_of("a"))
        complete(open[8], 200) -- It has overtaken six, and two were sent later.
        assert.equal(1 + 2, backlog_of("a"))
        complete(open[2], 200)
        assert.equal(3, backlog_of("a"), "a forgotten request was removed a second time")
    end)

    it("does not take a full pod for idle because it refuses a request at once", function()
        for _ = 1, 3 do
            send(peer_named("a"))
        end
        complete(send(peer_named("a")), 503)
        assert.equal(3, backlog_of("a"))
    end)

    it("moves no turn for a small difference", function()
        for address, open in pairs({ a = 9, b = 3, c = 3 }) do
            for _ = 1, open do
                send(peer_named(address))
            end
        end
        assert.same({ a = 4, b = 4, c = 4 }, visits(12, { a = 404, b = HANGS, c = HANGS }))
    end)

    it("forgets idle connections", function()
        for _ = 1, 1000 do
            send(peer_named("a"))
        end
        visits(3 * 8 * 8, {})
        assert.same({ a = 8, b = 8, c = 8 }, visits(24, {}))
    end)

    it("counts across the wrap-around of the request numbers", function()
        worker.backlog.cells[peer_named("a").cell_index].last_number = 2 ^ 31 - 2
        local first, second = send(peer_named("a")), send(peer_named("a"))
        complete(first, 200)
        assert.equal(1, backlog_of("a"))
        complete(second, 200)
        assert.equal(0, backlog_of("a"))
    end)

    for name, response in pairs({
        ["404"] = 404, ["500"] = 500, ["a response that is not HTTP"] = 9,
        ["a gRPC status in a header"] = { upstream_http_grpc_status = "14" },
        ["a gRPC status in a trailer"] = { upstream_trailer_grpc_status = "13" },
    }) do
        it("gives no extra turns to a peer that fails at once with " .. name, function()
            upstream.runtime.serves_grpc = true
            visits(3, { a = response })
            assert.equal(30, visits(90, { a = response, b = HANGS, c = HANGS }).a)
        end)
    end

    for name, failure in pairs({ ["500"] = 500, ["429"] = 429, ["gRPC's UNAVAILABLE"] = { upstream_http_grpc_status = "14" } }) do
        it("gives no more than its share to a peer that fails 30 % of its requests with " .. name, function()
            upstream.runtime.serves_grpc = true
            local random, share = crowd.random(), 0
            for _ = 1, 3000 do
                share = share + visits(1, { a = random() < 0.3 and failure or 200, b = HANGS, c = HANGS }).a
            end
            assert.near(1000, share, 50)
        end)
    end

    it("still relieves a busy peer if all peers refuse a fifth of their requests", function()
        local random, share = crowd.random(), 0
        local function status() return random() < 0.2 and 429 or 200 end
        for _ = 1, 3000 do
            share = share + visits(1, { a = status(), b = status(), c = random() < 0.2 and 429 or HANGS }).c
        end
        assert.is_true(share < 500, share)
    end)

    it("gives extra turns again once a peer has recovered, and right after a client's error", function()
        visits(3, { a = 500 })
        visits(3 * 16, {})
        visits(3, { a = 404 })
        assert.is_true(visits(24, { b = HANGS, c = HANGS }).a >= 12)
    end)

    it("gives extra turns to a peer whose gRPC calls succeed", function()
        upstream.runtime.serves_grpc = true
        assert.near(45, visits(90, { a = { upstream_trailer_grpc_status = "0" }, b = HANGS, c = HANGS }).a, 1)
    end)

    it("gives no turns to a peer that is blocked, in slow start or already tried", function()
        peer_named("b").blocked, peer_named("c").share = true, 0
        assert.same({ a = 20, b = 0, c = 0 }, visits(20, { a = HANGS }))
        peer_named("b").blocked, peer_named("c").share = false, nil
        visits(30, {}) -- Now b and c have credit.
        assert.same({ a = 20, b = 0, c = 0 }, visits(20, { a = HANGS }, { adapts = true, tried = { b = true, c = true } }))
    end)

    it("is strict for a request that must not adapt, and with an explicit round_robin", function()
        assert.same({ a = 30, b = 30, c = 30 }, visits(90, { a = HANGS }, {}))
        load({ algorithm = "round_robin", peers = { "a", "b", "c" } })
        assert.same({ a = 30, b = 30, c = 30 }, visits(90, { a = HANGS }))
    end)

    it("is round robin without a log phase", function()
        worker.backlog = nil
        upstream = build({ peers = { "a", "b" } }, "shop/other/80")
        assert.same({ a = 5, b = 5 }, crowd.counts(upstream.ready, 10, { adapts = true }))
        assert.is_false(peer_named("a").cell_index)
    end)

    it("shares the estimate among workers, also after a reload", function()
        send(peer_named("a"))
        local other = peers_fixture.worker(proxy).backlog
        assert.equal(1, other.cells[other.cell_index(ID, "a")].backlog)
    end)

    it("shares a pod's cell within its namespace only", function()
        local cell_index = worker.backlog.cell_index
        assert.equal(cell_index(ID, "10.0.0.1:80"), cell_index("shop/web/80#0a1b2c3d", "10.0.0.1:80"))
        assert.not_equal(cell_index(ID, "10.0.0.1:80"), cell_index("blog/web/80", "10.0.0.1:80"))
    end)
end)

-- Tests the load-balancing algorithms.
local crowd = require "spec.support.crowd"
local ewma = require "headgate.upstream.algorithm.ewma"
local least_conn = require "headgate.upstream.algorithm.least_conn"
local p2c = require "headgate.upstream.algorithm.p2c"
local random_balancer = require "headgate.upstream.algorithm.random"
local work = require "spec.support.work"

local peers, picks, counts = crowd.peers, crowd.picks, crowd.counts

local ALGORITHMS = { "chash", "ewma", "least_conn", "p2c", "random", "round_robin" }

describe("every algorithm", function()
    for _, name in ipairs(ALGORITHMS) do
        local algorithm = require("headgate.upstream.algorithm." .. name)

        it("picks only eligible peers: " .. name, function()
            local random = crowd.random()
            local ctx = {}
            local balancer
            for _ = 1, 400 do
                local list, allowed_count = {}, 0
                for i = 1, random(6) do
                    -- Peer 1 gets an address from 10.0.0.11 to .19, peer 2 from .21 to .29, and so on. So the addresses are unique, and
                    -- some recur in the next round.
                    list[i] = {
                        address = "10.0.0." .. random(9) + 10 * i, weight = random(3),
                        load = random(4), blocked = random(3) == 1,
                        share = random(4) == 1 and random() or nil,
                    }
                end
                balancer = algorithm.new(list, balancer, crowd.options({ random = random, subset = random(3) }))
                assert.equal(list, balancer.peers)
                ctx.any = random(2) == 1
                ctx.key = nil
                if random(2) == 1 then
                    ctx.key = "k" .. random(99)
                end
                ctx.tried = nil
                if random(2) == 1 then
                    ctx.tried = { [list[1].address] = true }
                end
                local allowed = {}
                for _, peer in ipairs(list) do
                    local is_available = ctx.any or not peer.blocked
                    local was_tried = ctx.tried and ctx.tried[peer.address]
                    if is_available and not was_tried then
                        allowed[peer] = true
                        allowed_count = allowed_count + 1
                    end
                end
                for _ = 1, 5 do
                    local peer = balancer:pick(ctx)
                    if allowed_count == 0 then
                        assert.is_nil(peer)
                    else
                        assert.is_true(allowed[peer])
                    end
                end
            end
        end)

        it("spreads requests evenly over equal peers: " .. name, function()
            local n = 10
            local balancer = algorithm.new(crowd.pods(n), nil, crowd.options())
            local pick_counts = counts(balancer, 20000)
            for _, peer in ipairs(balancer.peers) do
                -- Each peer must get 20000 / 10 picks, give or take 10 %.
                assert.is_true(math.abs(pick_counts[peer.address] / 2000 - 1) < 0.1, pick_counts[peer.address])
            end
        end)

        it("works with one peer, and scales from 100 to 2,000 peers: " .. name, function()
            local options = crowd.options()
            local one = algorithm.new(peers({ "a" }), nil, options)
            assert.equal("a a a", picks(one, 3, { key = "x" }))

            --- Count the Lua instructions that the algorithm needs with n peers. Return four costs:
            --   built     the first build of the balancer, divided by n
            --   renewed   a second build, which takes over from the first one, divided by n
            --   picked    one pick
            --   searched  one pick that finds all peers blocked, divided by n
            local function measure_costs(n)
                local pods = crowd.pods(n)
                local balancer
                local function renew()
                    balancer = algorithm.new(pods, balancer, options)
                end
                local built = work.count(renew) / n -- `balancer` is still nil, so this build has no previous instance
                local renewed = work.count(renew) / n
                local picked = work.count(function()
                    for i = 1, 50 do
                        assert(balancer:pick({ key = "k" .. i }))
                    end
                end) / 50
                for _, peer in ipairs(pods) do
                    peer.blocked = true
                end
                local searched = work.count(function() assert(not balancer:pick({ key = "x" })) end) / n
                pods[n - 7].blocked = false -- an arbitrary peer near the end
                assert.equal(pods[n - 7], balancer:pick({ key = "x" }))
                return { built = built, renewed = renewed, picked = picked, searched = searched }
            end

            -- With 20 times as many peers, none of these costs may more than double.
            local few, many = measure_costs(100), measure_costs(2000)
            for operation, cost in pairs(many) do
                assert.is_true(cost <= 2 * few[operation],
                    operation .. ": " .. cost .. " instructions with 2,000 peers; with 100: " .. few[operation])
            end
        end)
    end

    for _, name in ipairs({ "ewma", "least_conn", "p2c", "random", "round_robin" }) do
        it("respects weights: " .. name, function()
            local algorithm = require("headgate.upstream.algorithm." .. name)
            local balancer = algorithm.new(peers({ { "a", 1 }, { "b", 2 }, { "c", 5 } }), nil,
                crowd.options())
            local pick_counts = counts(balancer, 16000)
            for address, expected in pairs({ a = 2000, b = 4000, c = 10000 }) do
                assert.is_true(math.abs(pick_counts[address] / expected - 1) < 0.1, address .. pick_counts[address])
            end
        end)
    end
end)

describe("random", function()
    it("gives a peer in slow start its share, even if most peers are blocked", function()
        local list = peers({ { "a", 2 }, { "b", 1 }, { "c", 1 } })
        list[1].share = 0.1
        local balancer = random_balancer.new(list, nil, crowd.options())
        local pick_counts = counts(balancer, 20000)
        -- The effective weight of a is 2 * 0.1, and the weight of b is 1.
        assert.is_true(math.abs(pick_counts.a / pick_counts.b - 0.2) < 0.05, pick_counts.a / pick_counts.b)
        list = crowd.pods(100)
        for i = 3, 100 do
            list[i].blocked = true
        end
        list[1].share = 0.5
        balancer = random_balancer.new(list, nil, crowd.options())
        pick_counts = counts(balancer, 9000)
        -- The first peer must get 0.5 / 1.5 of the 9000 picks.
        assert.is_true(math.abs(pick_counts[list[1].address] / 3000 - 1) < 0.1, pick_counts[list[1].address])
    end)
end)

describe("slow start", function()
    for _, name in ipairs({ "round_robin", "random", "least_conn", "p2c", "ewma" }) do
        for _, load in ipairs({ 0, 2 }) do
            it("holds with " .. name .. " while old peers have " .. load .. " requests", function()
                local list = crowd.pods(4)
                for i = 1, 3 do
                    list[i].load = load
                end
                list[4].share = 0.1
                local algorithm = require("headgate.upstream.algorithm." .. name)
                local got = counts(algorithm.new(list, nil, crowd.options()), 31000)
                -- The new peer must get 0.1 / 3.1 of the 31000 picks, which is 1000.
                assert.near(1000, got[list[4].address], 250)
            end)
        end
    end
end)

describe("least_conn", function()
    it("picks the least loaded for its weight", function()
        local list = peers({ { "a", 1 }, { "b", 4 }, { "c", 1 } })
        list[1].load, list[2].load, list[3].load = 1, 3, 2
        local balancer = least_conn.new(list, nil, crowd.options())
        assert.equal("b b", picks(balancer, 2)) -- the loads divided by the weights are 1, 0.75 and 2
        list[2].load = 5
        assert.equal("a", picks(balancer, 1))
    end)

    it("keeps requests in flight in proportion to the weights", function()
        local random = crowd.random()
        local list = peers({ { "a", 1 }, { "b", 2 }, { "c", 1 } })
        local balancer, in_flight = least_conn.new(list, nil, crowd.options()), {}
        for i = 1, 4000 do
            local peer = balancer:pick({})
            peer.load = peer.load + 1
            in_flight[#in_flight + 1] = peer
            if i > 40 then -- keep 40 requests in flight, ideally as 10, 20 and 10
                local done = table.remove(in_flight, random(#in_flight))
                done.load = done.load - 1
                local a, b, c = list[1].load, list[2].load, list[3].load
                assert.is_true(math.abs(a - c) <= 6, "a and c must have similar loads")
                assert.is_true(math.abs(b - 2 * a) <= 12, "b must have about twice the load of a")
            end
        end
    end)

    it("breaks ties by round robin, also across rebuilds", function()
        local list = peers({ "a", "b", "c" })
        -- A fixed "random" number makes the round robin start at the first peer.
        local balancer = least_conn.new(list, nil, crowd.options({ random = function() return 1 end }))
        assert.equal("a b c a", picks(balancer, 4))
        -- The balancer is rebuilt before each pick, but must still share the picks by weight.
        local weighted = peers({ { "a", 3 }, { "b", 1 } })
        local count = { a = 0, b = 0 }
        balancer = nil
        for _ = 1, 40 do
            balancer = least_conn.new(weighted, balancer, crowd.options())
            local address = balancer:pick({}).address
            count[address] = count[address] + 1
        end
        assert.same({ a = 30, b = 10 }, count)
    end)

    --- Return how many of 800 picks go to the first peer, which is idle, while the others are busy. Its failures become known `delay`
    -- picks later. The balancer is rebuilt now and then.
    local function picks_of_idle_peer(list, failed, delay)
        for i, peer in ipairs(list) do
            peer.load = i == 1 and 0 or 100
        end
        local balancer, count, picked = nil, 0, {}
        for i = 1, 800 do
            if i % 10 == 1 then
                balancer = least_conn.new(list, balancer, crowd.options())
            end
            picked[i] = balancer:pick({})
            count = count + (picked[i] == list[1] and 1 or 0)
            if picked[i - delay] == list[1] then
                balancer:observe(list[1], 0, failed)
            end
        end
        return count
    end

    it("gives a peer that fails at once no more than its share", function()
        assert.equal(800, picks_of_idle_peer(crowd.pods(8), false, 0))
        assert.equal(100, picks_of_idle_peer(crowd.pods(8), true, 0))
        assert.is_true(picks_of_idle_peer(crowd.pods(8), true, 3) <= 100 * 1.05)
        assert.equal(200, picks_of_idle_peer(peers({ { "a", 1 }, { "b", 3 } }), true, 0))
        assert.is_true(picks_of_idle_peer(peers({ { "a", 3 }, { "b", 1 } }), true, 0) <= 600)
    end)

    it("picks a resting peer if no other is left, and soon returns to it once it has recovered", function()
        local list = peers({ "a", "b" })
        local balancer = least_conn.new(list, nil, crowd.options())
        for _ = 1, 1000 do
            balancer:observe(list[1], 0, true)
        end
        assert.equal("a", picks(balancer, 1, { tried = { b = true } }))
        assert.is_true(counts(balancer, 40).a >= 10)
    end)

    it("finds the idle peers among 1,000", function()
        local list = crowd.pods(1000)
        for i, peer in ipairs(list) do
            peer.load = i % 100 == 0 and 0 or 5 -- every 100th peer is idle
        end
        local balancer = least_conn.new(list, nil, crowd.options())
        for _ = 1, 10 do
            assert.equal(0, balancer:pick({}).load)
        end
    end)
end)

describe("p2c", function()
    it("avoids busy peers", function()
        local list = crowd.pods(10)
        list[1].load = 100
        local pick_counts = counts(p2c.new(list, nil, crowd.options()), 1000)
        assert.is_nil(pick_counts[list[1].address])
        -- b has more requests than a, but fewer for its weight.
        list = peers({ { "a", 1 }, { "b", 10 } })
        list[1].load, list[2].load = 1, 5
        assert.is_nil(counts(p2c.new(list, nil, crowd.options()), 100).a)
    end)

    it("keeps the highest load close to the mean", function()
        local random = crowd.random()
        local list, in_flight = crowd.pods(50), {}
        local balancer = p2c.new(list, nil, crowd.options({ random = random }))
        for i = 1, 5000 do
            local peer = balancer:pick({})
            peer.load = peer.load + 1
            in_flight[#in_flight + 1] = peer
            if i > 500 then -- keep 10 requests per peer in flight
                local done = table.remove(in_flight, random(#in_flight))
                done.load = done.load - 1
                assert.is_true(peer.load <= 15, peer.load)
            end
        end
    end)
end)

describe("ewma", function()
    local clock
    local function options()
        return crowd.options({ now = function() return clock end })
    end

    before_each(function() clock = 1000 end)

    it("prefers the faster of two", function()
        local list = peers({ "fast", "slow" })
        local balancer = ewma.new(list, nil, options())
        for _ = 1, 50 do
            clock = clock + 0.1
            balancer:observe(list[1], 0.01)
            balancer:observe(list[2], 0.2)
        end
        assert.same({ fast = 100 }, counts(balancer, 100))
        -- Requests in flight also count, so that a fast peer is not overloaded.
        list[1].load = 60
        assert.same({ slow = 100 }, counts(balancer, 100))
    end)

    it("decays in 10 s, so that a slow peer gets another chance", function()
        local list = peers({ "a", "b" })
        local balancer = ewma.new(list, nil, options())
        clock = clock + 10
        balancer:observe(list[1], 1)
        -- After 10 s, the old average of 0 keeps the weight 1/e, so the response time of 1 s gets the weight 1 - 1/e.
        local at_once = balancer:average(list[1])
        assert.is_true(math.abs(at_once - (1 - math.exp(-1))) < 1e-9)
        clock = clock + 10
        assert.is_true(math.abs(balancer:average(list[1]) - at_once * math.exp(-1)) < 1e-9)
        clock = clock - 100 -- to a time before the response, so the average must neither decay nor grow
        assert.equal(at_once, balancer:average(list[1]))
    end)

    it("does not treat a peer that fails immediately as fast", function()
        local list = peers({ "good", "bad" })
        local balancer = ewma.new(list, nil, options())
        for _ = 1, 100 do
            clock = clock + 0.05
            balancer:observe(list[1], 3)
            balancer:observe(list[2], 0.001, true)
        end
        assert.is_true(balancer:average(list[2]) > balancer:average(list[1]))
        assert.same({ good = 50 }, counts(balancer, 50))
        -- A failure counts as twice the slowest recent success, here about 6 s. So the average stays bounded, however long the peer fails.
        for _ = 1, 10000 do
            clock = clock + 1
            balancer:observe(list[1], 3)
            balancer:observe(list[2], 0.001, true)
        end
        assert.is_true(balancer:average(list[2]) < 10)
    end)

    it("keeps the averages of peers that stay; a new one begins with their mean", function()
        local list = peers({ "a", "b", "c" })
        local balancer = ewma.new(list, nil, options())
        clock = clock + 1000 -- after so long, a single response determines the average
        balancer:observe(list[1], 0.1)
        balancer:observe(list[2], 0.3)
        balancer:observe(list[3], 5)
        local updated = ewma.new(peers({ "a", "b", "d" }), balancer, options())
        assert.is_true(math.abs(updated:average({ address = "a" }) - 0.1) < 1e-6)
        assert.is_true(math.abs(updated:average({ address = "b" }) - 0.3) < 1e-6)
        assert.is_true(math.abs(updated:average({ address = "d" }) - 0.2) < 1e-6) -- the mean of a and b, without the removed c
        assert.equal(0, updated:average({ address = "c" })) -- 0 is the result for an unknown peer
        updated:observe({ address = "c" }, 1) -- a response from a removed peer is ignored
        assert.equal(0, updated:average({ address = "c" }))
    end)

    it("keeps averages through random changes of the peers", function()
        local random = crowd.random()
        local balancer
        local previous_averages = {}
        for _ = 1, 300 do
            clock = clock + random()
            -- The first peer always stays, so that the list is never empty.
            local list, present = {}, {}
            for i = 1, 8 do
                if random(3) > 1 or i == 1 then
                    list[#list + 1] = { address = "p" .. i, weight = 1, load = 0 }
                    present["p" .. i] = true
                end
            end
            balancer = ewma.new(list, balancer, options())
            -- Each peer that has stayed must still have its average, decayed by the time that has passed.
            for address, value in pairs(previous_averages) do
                if present[address] then
                    local elapsed = clock - value.at
                    local expected = value.average * math.exp(-elapsed / 10)
                    local actual = balancer:average({ address = address })
                    assert.is_true(math.abs(actual - expected) < 1e-9)
                end
            end
            previous_averages = {}
            for _, peer in ipairs(list) do
                if random(2) == 1 then
                    balancer:observe(peer, random())
                end
                previous_averages[peer.address] = { average = balancer:average(peer), at = clock }
            end
        end
    end)
end)

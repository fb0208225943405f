-- Tests the order and the places of a fair queue, with several fake workers. No request really waits: the test serves the queue itself.
local crowd = require "spec.support.crowd"
local peers_fixture = require "spec.support.peers_fixture"

local SIZE = 50
local FAIR = { peers = { "a:1" }, limits = { peer = 1, queue = SIZE, fair = true } }

local function ipv4(n)
    return string.char(10, math.floor(n / 65536), math.floor(n / 256) % 256, n % 256)
end

local function ipv6(network, host)
    return "\32\1\13\184\0\0\0" .. string.char(network) .. ("\0"):rep(7) .. string.char(host)
end

for _, workers in ipairs({ 1, 8 }) do
    describe("a fair queue with " .. workers .. " workers", function()
        local proxy, admissions, random

        before_each(function()
            proxy, admissions, random = peers_fixture.proxy(), {}, crowd.random()
            for i = 1, workers do
                admissions[i] = peers_fixture.worker(proxy):runtime("u", FAIR).admission
            end
        end)

        --- @param client a number, or an address
        local function join(client, r)
            proxy.client_address = type(client) == "number" and ipv4(client) or client
            local admission = admissions[random(workers)]
            local waiter = admission.turns.join(admission.queue, SIZE, math.huge, r)
            if waiter then
                waiter.name, waiter.admission = client, admission
            end
            return waiter
        end

        local function join_many(count, client, r)
            local joined = 0
            for _ = 1, count do
                joined = joined + (join(client, r) and 1 or 0)
            end
            return joined
        end

        local function leave(waiter)
            waiter.admission.turns.leave(waiter.admission.queue, waiter)
            waiter.admission.queue:remove(waiter)
            waiter.has_left = true
        end

        local function serve()
            for _, admission in ipairs(admissions) do
                local waiter = admission.queue.first
                if waiter and admission.queue:ahead() == 0 then
                    waiter.is_admitted = true
                    leave(waiter)
                    return waiter
                end
            end
        end

        --- Six clients ask for three times what is served.
        local function flood(steps)
            for _ = 1, steps do
                for _ = 1, 3 do
                    join(random(6))
                end
                serve()
            end
        end

        it("gives a client that is alone all places, and serves it in order", function()
            local waiting = {}
            for _ = 1, SIZE do
                table.insert(waiting, (assert(join(1))))
            end
            assert.is_nil(join(1))
            for step = 1, 200 do
                assert.equal(table.remove(waiting, 1), serve())
                if step % 5 > 0 then
                    table.insert(waiting, (assert(join(1))))
                end
            end
        end)

        it("is a plain queue for clients with one request each", function()
            local waiting = {}
            for client = 1, 1000 do
                local waiter = join(client)
                assert.equal(#waiting < SIZE, waiter ~= nil)
                waiting[#waiting + 1] = waiter
                if client % 3 == 0 then
                    assert.equal(table.remove(waiting, 1), serve())
                end
            end
        end)

        it("serves a client's next request in a crowd that never ends", function()
            for client = 100, 100 + SIZE - 2 do
                join(client)
            end
            local stranger = 1000
            for _ = 1, 20 do
                local own, passed = assert(join(1)), 0
                while serve() ~= own do
                    stranger, passed = stranger + 1, passed + 1
                    join(stranger)
                    assert.is_true(passed <= SIZE, "it has waited for more than the queue's length")
                end
            end
        end)

        it("serves the first requests of an idle client before those of eager ones, again and again", function()
            for _ = 1, 5 do
                flood(200)
                assert.equal(4, join_many(4, 99))
                for _ = 1, 4 do
                    assert.equal(99, serve().name)
                end
            end
        end)

        it("never holds more than twice its size", function()
            for client = 1, 30 do
                join_many(SIZE, client)
            end
            assert.equal(2 * SIZE, admissions[1]:waiting())
        end)

        it("gives equal shares to an eager and a more eager client, also if most requests time out", function()
            for _, patience in ipairs({ math.huge, 8 }) do
                local served, joined_at = { 0, 0 }, {}
                for step = 1, 2000 do
                    joined_at[step] = {}
                    for _, client in ipairs({ 1, 2, 2, 2 }) do
                        joined_at[step][#joined_at[step] + 1] = join(client)
                    end
                    for _, waiter in ipairs(joined_at[step - patience] or {}) do
                        if not waiter.has_left then
                            leave(waiter)
                        end
                    end
                    local client = serve().name
                    served[client] = served[client] + 1
                end
                assert.near(1000, served[1], 100)
                repeat until not serve()
            end
        end)

        it("does not let a client pay for having been alone", function()
            join_many(SIZE, 1)
            for _ = 1, 1000 do
                serve()
                join(1)
            end
            local served = { 0, 0 }
            for _ = 1, 100 do
                join(1)
                join(2)
                local client = serve().name
                served[client] = served[client] + 1
            end
            assert.near(50, served[1], 10)
        end)

        it("knows a client by its consumer, and otherwise by its address or IPv6 /64", function()
            local function is_same_client(first, first_r, second, second_r)
                assert.equal(SIZE, join_many(SIZE, first, first_r))
                local same = not join(second, second_r)
                repeat until not serve()
                return same
            end
            local ann, bob = { claims = { sub = "ann" } }, { claims = { sub = "bob" } }
            assert.is_true(is_same_client(1, ann, 2, ann))
            assert.is_false(is_same_client(1, ann, 1, bob))
            assert.is_false(is_same_client(1, ann, 1, { claims = { sub = "ann", iss = "another" } }))
            assert.is_true(is_same_client(1, { password_user = "ann" }, 2, { password_user = "ann" }))
            assert.is_true(is_same_client(1, { claims = {} }, 1))
            assert.is_true(is_same_client(ipv6(1, 1), nil, ipv6(1, 2)))
            assert.is_false(is_same_client(ipv6(1, 1), nil, ipv6(2, 1)))
            assert.is_false(is_same_client(("\0"):rep(10) .. "\255\255" .. ipv4(1), nil, ("\0"):rep(10) .. "\255\255" .. ipv4(2)))
        end)

        it("keeps no key for a client that does not wait", function()
            leave(join(0))
            local before = #proxy.dict:get_keys()
            for client = 1, 500 do
                join_many(2, client)
                serve()
            end
            repeat until not serve()
            assert.equal(before, #proxy.dict:get_keys())
        end)

        it("forgets the places of dead workers", function()
            join_many(SIZE, 1)
            admissions = {}
            for i = 1, workers do
                admissions[i] = peers_fixture.worker(proxy, { alive = function(pid) return pid > 100 + workers end })
                    :runtime("u", FAIR).admission
            end
            assert.equal(SIZE, join_many(SIZE, 1))
        end)

        it("does not hold a client back after the tickets have started again", function()
            flood(1000)
            repeat until not serve()
            proxy.clock.at = proxy.clock.at + 3600
            local own = join(1)
            for client = 100, 120 do
                join(client)
            end
            for _ = 1, 10 do
                serve()
            end
            assert.is_true(own.has_left)
        end)
    end)
end

describe("the heap of a queue", function()
    it("yields the lowest ticket after any insertions and removals", function()
        local heap, random, waiters, list = require "headgate.upstream.ticket_heap", crowd.random(), {}, {}
        for arrival = 1, 3000 do
            list[#list + 1] = { ticket = random(100), arrival = arrival }
            heap.insert(waiters, list[#list])
            if random(3) == 1 then
                heap.remove(waiters, table.remove(list, random(#list)))
            end
        end
        table.sort(list, function(a, b) return a.ticket * 10000 + a.arrival < b.ticket * 10000 + b.arrival end)
        for _, waiter in ipairs(list) do
            assert.equal(waiter, waiters[1])
            heap.remove(waiters, waiter)
        end
    end)
end)

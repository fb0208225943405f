-- Tests how the requests in flight are counted and limited, with several fake workers that share memory and a clock.
local peers_fixture = require "spec.support.peers_fixture"

local unblocked, reader = peers_fixture.unblocked_addresses, peers_fixture.reader
local failed_at, response_from = peers_fixture.failed_at, peers_fixture.response_from

local NO_MARK = ""
local COUNTED_FOR_UPSTREAM = "+"

local NO_RESPONSE = "- : "

describe("peers", function()
    local proxy, clock

    before_each(function()
        proxy = peers_fixture.proxy()
        clock = proxy.clock
    end)

    local function new_worker(options)
        return peers_fixture.worker(proxy, options)
    end

    local FOUR_PEERS = { peers = { "a:1", "b:1", "c:1", "d:1" } }

    describe("requests in flight", function()
        local LEAST_CONN = { peers = { "a:1", "b:1" }, algorithm = "least_conn" }

        it("are counted over all workers, and a dead worker's are not", function()
            local worker1, worker2 = new_worker(), new_worker()
            local runtime, other_runtime = worker1:runtime("u", LEAST_CONN), worker2:runtime("u", LEAST_CONN)
            assert.is_true(runtime:enter(runtime.ready[1]))
            assert.is_true(other_runtime:enter(other_runtime.ready[1]))
            assert.is_true(other_runtime:enter(other_runtime.ready[2]))
            assert.equal(2, worker1.load(runtime.ready[1]))
            assert.equal(3, runtime:describe().inFlight)
            -- A new worker finds that worker2 is dead, and discards its counts.
            local worker3 = new_worker({ alive = function(pid) return pid ~= worker2.pid end })
            assert.equal(1, worker1.load(runtime.ready[1]))
            assert.equal(0, worker3.load(worker3:runtime("u", LEAST_CONN).ready[2]))
        end)

        it("end in the log phase, or when nginx takes another peer", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", LEAST_CONN)
            local a, b = runtime.ready[1], runtime.ready[2]
            runtime:enter(a)
            assert.equal("a:1", runtime:mark(a, NO_MARK))
            assert.equal(NO_MARK, runtime:failed("a:1", 502, NO_RESPONSE, "a:1"))
            assert.equal(0, worker.load(a))
            runtime:enter(b)
            worker:finished("u", 200, reader({
                upstream_addr = "a:1, b:1", upstream_header_time = "-, 0.001",
                headgate_peer = "b:1",
            }))
            assert.equal(0, worker.load(b))
            -- A request that began before counting was enabled must not decrement the count.
            worker:finished("u", 200, response_from("a:1"))
            assert.equal(0, worker.load(a))
        end)

        it("are still counted for a removed peer until they end", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", LEAST_CONN)
            local a = runtime.ready[1]
            runtime:enter(a)
            -- Remove the peer a:1, add it again, and remove it again. Its request must stay counted until it ends.
            worker:runtime("u", { peers = { "b:1" }, algorithm = "least_conn" })
            assert.equal(1, worker.load(a))
            assert.equal(a, worker:runtime("u", LEAST_CONN).ready[1])
            assert.equal(1, worker.load(a))
            runtime = worker:runtime("u", { peers = { "b:1" } })
            worker:finished("u", 200, reader({ headgate_peer = "a:1" }))
            assert.equal(0, a.own_in_flight)
            assert.is_nil(runtime.peer_index["a:1"])
            assert.is_false(runtime.examines_all_requests) -- the log phase has nothing left to count
        end)

        it("are counted locally if the worker has no shared counter", function()
            local worker = new_worker()
            worker.counters.slot = nil -- without a slot in the shared counters, a worker cannot publish its counts
            local runtime = worker:runtime("u", { peers = { "a:1" }, limits = { peer = 1 } })
            assert.is_true(runtime:enter(runtime.ready[1]))
            assert.is_false(runtime:enter(runtime.ready[1]))
            assert.equal(1, worker.load(runtime.ready[1]))
        end)

        it("are bounded for each peer, over all workers", function()
            local limited = { peers = { "a:1", "b:1" }, limits = { peer = 2 } }
            local worker1, worker2 = new_worker(), new_worker()
            local runtime, other_runtime = worker1:runtime("u", limited), worker2:runtime("u", limited)
            assert.is_true(runtime:enter(runtime.ready[1]))
            assert.is_true(other_runtime:enter(other_runtime.ready[1]))
            assert.is_false(runtime:enter(runtime.ready[1]))
            assert.same({ "b:1" }, unblocked(runtime))
            assert.equal(2, worker1.load(runtime.ready[1]))
            -- One of the two requests ends, in the other worker.
            other_runtime:leave(other_runtime.ready[1])
            runtime:sync_health()
            assert.same({ "a:1", "b:1" }, unblocked(runtime))
        end)
    end)

    describe("with limits", function()
        local function admit(runtime) return runtime.admission:enter() end

        it("admit no more than limits.requests, over all workers", function()
            local worker1, worker2 = new_worker(), new_worker()
            local runtime = worker1:runtime("u", { peers = { "a:1" }, limits = { requests = 2 } })
            local other_runtime = worker2:runtime("u", { peers = { "a:1" }, limits = { requests = 2 } })
            assert.is_true(admit(runtime))
            assert.is_true(admit(other_runtime))
            assert.same({ false, 1 }, { admit(runtime) })
            assert.equal(1, runtime.counts.broken)
            worker2:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM }))
            assert.is_true(admit(runtime))
        end)

        local WITH_QUEUE = { peers = { "a:1", "b:1" }, limits = { peer = 1, queue = 1, queueMs = 200 } }

        it("let requests wait for room", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", WITH_QUEUE)
            assert.is_true(admit(runtime))
            assert.is_true(admit(runtime))
            local other = new_worker()
            proxy.on_wait = function()
                assert.equal(1, runtime:describe().queued)
                assert.equal(1, other:runtime("u", WITH_QUEUE):describe().queued)
                assert.same({ false, 1 }, { admit(runtime) })
                worker:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM }))
            end
            local before = clock.at
            assert.is_true(admit(runtime))
            assert.equal(before, clock.at) -- the waiting request was woken at once, without polling
            assert.equal(0, runtime:describe().queued)
            assert.equal(2, runtime.admission.running)
        end)

        it("notice capacity that another worker has freed", function()
            local worker1, worker2 = new_worker(), new_worker()
            local runtime = worker1:runtime("u", WITH_QUEUE)
            admit(runtime)
            admit(worker2:runtime("u", WITH_QUEUE))
            proxy.on_wait = function()
                proxy.on_wait = nil
                worker2:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM }))
            end
            local before = clock.at
            assert.is_true(admit(runtime))
            assert.is_true(clock.at - before <= 0.011) -- Workers cannot wake each other, so they poll at least every 10 ms.
        end)

        it("reject a request after the queue timeout", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", {
                peers = { "a:1" }, limits = { peer = 1, queue = 5, queueMs = 2500 },
            })
            admit(runtime)
            local before = clock.at
            assert.same({ false, 3 }, { admit(runtime) }) -- Retry-After is the queue timeout, rounded up
            local waited = clock.at - before
            assert.is_true(waited >= 2.5 and waited < 2.6, waited)
            assert.equal(1, runtime.counts.overflowed)
            assert.equal(0, runtime.admission:waiting())
        end)

        local LONG_QUEUE = { peer = 1, queue = 5, queueMs = 600000 }

        --- Return a worker and a runtime whose only peer is busy. A waiting request finds the configuration that `pushed` returns.
        local function busy_runtime(pushed)
            local worker
            worker = new_worker({ refresh = function(id)
                local config = pushed and pushed()
                if config then
                    worker:runtime(id, config)
                end
            end })
            local runtime = worker:runtime("u", { peers = { "a:1" }, limits = LONG_QUEUE })
            assert.is_true(admit(runtime))
            assert.is_true(runtime:enter(runtime.ready[1]))
            return worker, runtime
        end

        it("ask a client to retry within a minute, however long the queue timeout is", function()
            local _, runtime = busy_runtime()
            proxy.on_wait = function() clock.at = clock.at + 100 end
            local before = clock.at
            assert.same({ false, 60 }, { admit(runtime) })
            assert.is_true(clock.at - before >= 600)
        end)

        it("stop waiting when the request's own timeout ends", function()
            local _, runtime = busy_runtime()
            local deadline = clock.at + 2
            assert.is_false((runtime.admission:enter({ deadline = deadline })))
            assert.near(deadline, clock.at, 0.01)
        end)

        it("give a new peer to a waiting request, and wait while there is no peer at all", function()
            local begun = clock.at
            local _, runtime = busy_runtime(function()
                return { peers = clock.at < begun + 1 and {} or { "b:1" }, limits = LONG_QUEUE }
            end)
            assert.is_true(admit(runtime))
            assert.near(begun + 1, clock.at, 0.02)
        end)

        it("reject the waiting requests at once if their upstream is gone, although an earlier request still runs", function()
            local worker = new_worker({ refresh = function() return true end })
            local runtime = worker:runtime("u", { peers = { "a:1" }, limits = LONG_QUEUE })
            admit(runtime)
            local before = clock.at
            assert.same({ false, 1, "no-endpoints" }, { admit(runtime) })
            assert.equal(before, clock.at)
        end)

        it("leave nothing behind once the last request of a deleted upstream has ended", function()
            local worker, runtime = busy_runtime()
            runtime.admission:enter({ deadline = clock.at + 0.01 })
            worker:sweep(function() return false end, function() end)
            assert.equal(runtime, worker.runtimes.u)
            worker:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM .. "a:1" }))
            worker:sweep(nil, function() end)
            assert.same({ {}, {} }, { worker.runtimes, worker.busy_deleted })
            assert.is_nil(proxy.dict:get("ticket/u"))
        end)

        it("keep the key of their tickets only while a worker has the upstream", function()
            local worker, runtime = busy_runtime()
            runtime.admission:enter({ deadline = clock.at + 0.01 })
            for _ = 1, 60 do
                clock.at = clock.at + 60
                worker:sweep(nil, function() end)
            end
            assert.is_number(proxy.dict:get("ticket/u"))
            clock.at = clock.at + 3600 -- as after a reload, whose workers never load the upstream
            assert.is_nil(proxy.dict:get("ticket/u"))
        end)

        it("count an unfinished upload in the queue, let others pass it, and begin its timeout afterwards", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", { peers = { "a:1" }, limits = { peer = 1, queue = 1, queueMs = 200 } })
            admit(runtime)
            local upload_ended
            assert.is_false((runtime.admission:enter(nil, function()
                assert.is_false((admit(runtime)))
                runtime.admission:leave()
                assert.is_true(admit(runtime))
                assert.equal(1, runtime:describe().queued)
                clock.at = clock.at + 30
                upload_ended = clock.at
            end)))
            assert.near(upload_ended + 0.2, clock.at, 0.01)
            assert.same({ 0, 0 }, { runtime.admission:waiting(), runtime.admission.queue:count("uploading") })
        end)

        it("take the place from an upload that outlasts the timeout, and serve it when it is complete", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", { peers = { "a:1" }, limits = { peer = 1, queue = 1, queueMs = 200 } })
            local admission = runtime.admission
            admit(runtime)
            assert.is_true((admission:enter(nil, function()
                worker:sweep(nil, function() end)
                assert.equal(1, admission:waiting())
                clock.at = clock.at + 0.2
                worker:sweep(nil, function() end)
                assert.same({ 0, 0 }, { admission:waiting(), admission.queue:count("uploading") })
                admission:leave()
            end)))
            assert.same({ 1, 0, 0 }, { admission.running, admission:waiting(), admission.queue:count("uploading") })
            assert.same({}, worker.queued_uploads)
        end)

        it("reject such an upload if its upstream was deleted meanwhile", function()
            local worker, runtime = busy_runtime()
            assert.same({ false, 1, "no-endpoints" }, { runtime.admission:enter(nil, function()
                worker:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM .. "a:1" }))
                clock.at = clock.at + 3600
                worker:sweep(function() return false end, function() end)
            end) })
        end)

        it("release a request that was waiting when the limits were removed", function()
            local _, busy = busy_runtime()
            local worker
            worker = new_worker({ refresh = function(id) worker:runtime(id, { peers = { "a:1" } }) end })
            local runtime = worker:runtime("u", { peers = { "a:1" }, limits = LONG_QUEUE })
            assert.is_true(admit(runtime))
            worker:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM }))
            assert.same({ 1, 0 }, { busy.admission.running, runtime.admission.running })
        end)

        it("stay in the metrics once a request has waited", function()
            local _, runtime = busy_runtime()
            local scraped_worker = new_worker()
            assert.same({}, (scraped_worker:list_used_upstreams()))
            runtime.admission:enter({ deadline = clock.at + 0.01 })
            assert.same({ "u" }, (scraped_worker:list_used_upstreams()))
        end)

        describe("when other pods have used up the shared counters", function()
            local LIMITED = { peers = { "a:1", "b:1" }, limits = { peer = 1, queue = 1 } }
            local worker1, worker2

            before_each(function()
                worker1, worker2 = new_worker(), new_worker()
                local pod = 0
                repeat
                    pod = pod + 1
                until not worker1.counters:find("pod " .. pod)
            end)

            it("hold over all workers, for each peer and for the queue", function()
                local runtime, other_runtime = worker1:runtime("u", LIMITED), worker2:runtime("u", LIMITED)
                assert.is_true(admit(runtime) and runtime:enter(runtime.ready[1]))
                assert.is_true(admit(other_runtime))
                assert.is_false(other_runtime:enter(other_runtime.ready[1]))
                proxy.on_wait = function()
                    proxy.on_wait = nil
                    assert.equal(1, other_runtime.admission:waiting())
                    other_runtime.admission:leave()
                end
                assert.is_true(admit(runtime))
                assert.is_nil(proxy.on_wait)
            end)

            it("forget the requests of a dead worker", function()
                local runtime, other_runtime = worker1:runtime("u", LIMITED), worker2:runtime("u", LIMITED)
                assert.is_true(admit(other_runtime) and admit(other_runtime))
                assert.is_false(runtime.admission:try_enter())
                local losses = worker1.counters:losses()
                worker1.counters:reap(worker1.pid, function(pid) return pid ~= worker2.pid end)
                assert.is_true(runtime.admission:try_enter())
                assert.not_equal(losses, worker1.counters:losses())
            end)

            it("keep counting together when counters become free", function()
                local runtime = worker1:runtime("u", LIMITED)
                assert.is_true(admit(runtime) and admit(runtime))
                for _ = 1, 12 do -- the other pods' counters expire after eleven minutes
                    clock.at = clock.at + 60
                    worker1:sweep(nil, function() end)
                end
                assert.is_number(worker2.counters:find("another pod"))
                assert.is_false(worker2:runtime("u", LIMITED).admission:try_enter())
            end)
        end)

        it("do not count the capacity of ejected peers", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", {
                peers = FOUR_PEERS.peers, limits = { peer = 1 }, ejection = { failures = 1 },
            })
            worker:finished("u", 502, failed_at("a:1"))
            for _ = 1, 3 do
                assert.is_true(admit(runtime))
            end
            assert.same({ false, 1 }, { admit(runtime) })
        end)

        it("keep correct counts when the limits are removed and added", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", WITH_QUEUE)
            admit(runtime)
            worker:runtime("u", { peers = { "a:1" } })
            assert.is_true(runtime.examines_all_requests) -- the log phase must still count the end of the open request
            worker:finished("u", 200, reader({ headgate_peer = COUNTED_FOR_UPSTREAM }))
            assert.equal(0, runtime.admission.running)
            assert.is_false(runtime.examines_all_requests)
            -- A request that began without limits must not decrement the count.
            worker:runtime("u", WITH_QUEUE)
            worker:finished("u", 200, response_from("a:1"))
            assert.equal(0, runtime.admission.running)
        end)
    end)
end)

-- Tests the health tracking of peers (endpoints), with several fake workers that share memory and a clock.
--
-- A peer that fails three times in a row is "ejected", so that it gets no requests for a while. The first ejection lasts 5 seconds.
local peers_fixture = require "spec.support.peers_fixture"
local slow_start = require "headgate.upstream.slow_start"

local unblocked, reader = peers_fixture.unblocked_addresses, peers_fixture.reader
local failed_at, response_from = peers_fixture.failed_at, peers_fixture.response_from

local NO_MARK = ""
local RETRY_REFUSED = "-"

local NO_RESPONSE = "- : "

local function used_upstreams(worker)
    local ids = worker:list_used_upstreams()
    table.sort(ids)
    return ids
end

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

    --- The default of three failures ejects the peer.
    local function fail_requests(worker, address, times)
        for _ = 1, times or 3 do
            worker:finished("u", 502, failed_at(address))
        end
    end

    it("keep their identity when the configuration changes", function()
        local worker = new_worker()
        local first = worker:runtime("u", { peers = { "a:1", "b:1" }, weights = { 2, 3 } })
        local a, b = first.ready[1], first.ready[2]
        local second = worker:runtime("u", { peers = { "b:1", "c:1" }, draining = { "a:1" } })
        assert.equal(first, second)
        assert.equal(b, second.ready[1])
        assert.equal(a, second.draining[1])
        assert.equal(1, b.weight) -- The new configuration has no weights, so the default applies.
        -- Another upstream has tables of its own.
        assert.not_equal(b, worker:runtime("v", { peers = { "b:1" } }).ready[1])
    end)

    it("are ejected after failures in a row, for all workers, at once", function()
        local worker1, worker2 = new_worker(), new_worker()
        local runtime, other = worker1:runtime("u", FOUR_PEERS), worker2:runtime("u", FOUR_PEERS)
        fail_requests(worker1, "b:1", 2)
        assert.same({ "a:1", "b:1", "c:1", "d:1" }, unblocked(runtime))
        fail_requests(worker1, "b:1", 1)
        assert.same({ "a:1", "c:1", "d:1" }, unblocked(runtime))
        other:sync_health()
        assert.same({ "a:1", "c:1", "d:1" }, unblocked(other))
        -- A worker that loads the upstream only now also sees the ejection.
        assert.same({ "a:1", "c:1", "d:1" }, unblocked(new_worker():runtime("u", FOUR_PEERS)))
        assert.equal(1, #proxy.logged)
        assert.matches("endpoint b:1 of u failed 3 times in a row: ejected for 5000 ms",
            proxy.logged[1], 1, true)
    end)

    it("count failures of all workers, and a success resets the count", function()
        local worker1, worker2 = new_worker(), new_worker()
        local runtime = worker1:runtime("u", FOUR_PEERS)
        worker2:runtime("u", FOUR_PEERS)
        fail_requests(worker1, "b:1", 1)
        fail_requests(worker2, "b:1", 1)
        worker1:finished("u", 200, response_from("b:1"))
        fail_requests(worker2, "b:1", 2)
        assert.equal(4, #unblocked(runtime))
        fail_requests(worker1, "b:1", 1)
        assert.equal(3, #unblocked(runtime))
    end)

    it("return after a back-off that doubles with each ejection", function()
        local worker, other = new_worker(), new_worker()
        local runtime = worker:runtime("u", FOUR_PEERS)
        other:runtime("u", FOUR_PEERS)
        local durations = {}
        for _ = 1, 3 do
            fail_requests(worker, "b:1")
            durations[#durations + 1] = runtime.ready[2].ejected_until - clock.at
            clock.at = runtime.ready[2].ejected_until - 0.01
            runtime:sync_health()
            assert.same({ "a:1", "c:1", "d:1" }, unblocked(runtime))
            clock.at = clock.at + 0.02
            runtime:sync_health()
            other:sweep(nil, function() end) -- makes the other worker see the peer return too
            assert.equal(4, #unblocked(runtime))
        end
        assert.same({ 5, 10, 20 }, durations)
        -- Each ejection and each return is logged once, although both workers see it.
        assert.equal(6, #proxy.logged)
        -- After a long healthy time, the back-off starts from its base value again.
        clock.at = clock.at + 400
        fail_requests(worker, "b:1")
        assert.equal(5, runtime.ready[2].ejected_until - clock.at)
    end)

    it("return once, even if two workers end the ejection early at different times", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", FOUR_PEERS)
        fail_requests(worker, "b:1")
        local other = new_worker():runtime("u", FOUR_PEERS)
        for _, each in ipairs({ runtime, other }) do
            clock.at = clock.at + 0.01
            worker.ejections:end_early("u|b:1", clock.at)
            each:sync_health()
            assert.equal(4, #unblocked(each))
        end
        assert.equal(2, #proxy.logged)
        assert.matches("is back", proxy.logged[2], 1, true)
    end)

    for _, jump in ipairs({ -7 * 86400, -3600, 3600, 80000 }) do
        it("stay ejected for the same time when the wall clock jumps by " .. jump, function()
            local worker = new_worker()
            local runtime = worker:runtime("u", FOUR_PEERS)
            fail_requests(worker, "b:1")
            clock.jumped = clock.jumped + jump
            -- A worker that looks for the first time now sees the same.
            local later = new_worker()
            assert.same({ "a:1", "c:1", "d:1" }, unblocked(later:runtime("u", FOUR_PEERS)))
            local recent_ejections, failures_in_a_row = later.ejections:history("u|b:1")
            assert.equal(1, recent_ejections)
            assert.equal(0, failures_in_a_row) -- the ejection has reset this count
            clock.at = clock.at + 4.9
            runtime:sync_health()
            assert.equal(3, #unblocked(runtime))
            clock.at = clock.at + 0.2
            runtime:sync_health()
            assert.equal(4, #unblocked(runtime))
            assert.equal(4, #unblocked(new_worker():runtime("u", FOUR_PEERS)))
            assert.is_nil(worker.ejections:ejected_until("u|b:1"))
            assert.same({}, used_upstreams(new_worker())) -- an upstream with an ejected peer would be listed as used
            -- The first ejection is still remembered after the jump, so the second one lasts twice as long.
            fail_requests(worker, "b:1")
            assert.equal(10, runtime.ready[2].ejected_until - clock.at)
            -- Despite another jump, both are forgotten after 400 seconds, so the next ejection lasts 5 seconds again.
            clock.jumped = clock.jumped + jump
            clock.at = clock.at + 400
            runtime:sync_health()
            fail_requests(worker, "b:1")
            assert.equal(5, runtime.ready[2].ejected_until - clock.at)
        end)
    end

    it("forget old failures even if the wall clock was put back", function()
        local worker = new_worker()
        assert.equal(1, worker.ejections:record_failure("u|b:1"))
        clock.jumped = -86400
        clock.at = clock.at + 599 -- the count expires 600 seconds after the first failure
        assert.equal(2, worker.ejections:record_failure("u|b:1"))
        clock.at = clock.at + 1
        assert.same({ 0, 0 }, { worker.ejections:history("u|b:1") })
        assert.equal(1, worker.ejections:record_failure("u|b:1"))
    end)

    it("are ejected for at most the maximum time plus jitter", function()
        local worker = new_worker()
        worker.ejections.random = function() return 1 end -- the largest jitter, which adds 20 %
        local back_off = function(times)
            return worker.ejections:back_off(times, { base = 5, max = 300 })
        end
        -- The first ejection lasts 5 s plus 20 %. From the seventh on (5 s * 2^6 = 320 s), the time is the maximum of 300 s plus 20 %.
        assert.equal(6, back_off(1))
        assert.equal(360, back_off(7))
        assert.equal(360, back_off(5000))
    end)

    it("are all used when more than half are ejected (panic mode)", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", FOUR_PEERS)
        fail_requests(worker, "a:1")
        fail_requests(worker, "b:1")
        assert.same({ "c:1", "d:1" }, unblocked(runtime))
        assert.is_false(runtime.panic)
        fail_requests(worker, "c:1")
        assert.is_true(runtime.panic)
        assert.equal(4, #unblocked(runtime))
        assert.is_true(runtime:describe().panic)
        -- An upstream with a single peer also keeps using that peer after its ejection.
        local single = worker:runtime("v", { peers = { "a:1" } })
        for _ = 1, 3 do
            worker:finished("v", 504, failed_at("a:1"))
        end
        assert.same({ "a:1" }, unblocked(single))
    end)

    it("may all be blocked if backup peers exist", function()
        local worker = new_worker()
        -- With `reserve`, the peers in `draining` are the backups.
        local pushed = { peers = { "a:1" }, draining = { "b:1", "c:1" }, reserve = true }
        local runtime = worker:runtime("u", pushed)
        assert.same({ "a:1" }, unblocked(runtime))
        fail_requests(worker, "a:1")
        assert.same({}, unblocked(runtime))
        assert.is_false(runtime.panic)
        -- A peer that fails its health check (`down`) is also blocked if backups exist. Without backups, that peer is used anyway.
        pushed.down = { "a:1" }
        assert.same({}, unblocked(worker:runtime("v", pushed)))
        pushed.draining = nil
        assert.same({ "a:1" }, unblocked(worker:runtime("v", pushed)))
    end)

    it("that failed their health checks are blocked while another one is up", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", { peers = { "a:1", "b:1", "c:1" }, down = { "a:1" } })
        assert.same({ "b:1", "c:1" }, unblocked(runtime))
        fail_requests(worker, "b:1")
        assert.same({ "c:1" }, unblocked(runtime))
        -- Now all peers that are up are ejected. Panic mode uses them again, but not the peer that is down.
        fail_requests(worker, "c:1")
        assert.same({ "b:1", "c:1" }, unblocked(runtime))
        -- If all peers are down, all are used.
        runtime = worker:runtime("w", { peers = { "a:1", "b:1" }, down = { "a:1", "b:1" } })
        assert.equal(2, #unblocked(runtime))
        assert.equal(2, runtime:describe().down)
        -- Another upstream with the same addresses does not inherit their state.
        assert.same({ "a:1", "b:1" }, unblocked(worker:runtime("v", { peers = { "a:1", "b:1" } })))
    end)

    it("are not ejected for a response, unless its status is configured as a failure", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", FOUR_PEERS)
        for _ = 1, 5 do
            worker:finished("u", 502, response_from("a:1")) -- the backend itself sent the 502
            worker:finished("u", 499, failed_at("a:1")) -- the client closed the connection
        end
        assert.equal(4, #unblocked(runtime))
        -- Make the statuses 429 and 503 count as failures. Only a:1 responds with one of them, so only a:1 is ejected.
        runtime = worker:runtime("u", {
            peers = FOUR_PEERS.peers, ejection = { failures = 2, statuses = { 429, 503 } },
        })
        for _ = 1, 2 do
            worker:finished("u", 429, response_from("a:1"))
            worker:finished("u", 500, response_from("b:1"))
            worker:finished("u", 499, failed_at("b:1"))
        end
        assert.same({ "b:1", "c:1", "d:1" }, unblocked(runtime))
        runtime = worker:runtime("v", { peers = FOUR_PEERS.peers, ejection = { off = true } })
        for _ = 1, 5 do
            worker:finished("v", 502, failed_at("a:1"))
        end
        assert.equal(4, #unblocked(runtime))
    end)

    it("are ejected by tries that nginx repeats", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", FOUR_PEERS)
        for _ = 1, 3 do
            local new_mark = runtime:failed("a:1", 502, NO_RESPONSE, NO_MARK)
            assert.equal(NO_MARK, new_mark)
            runtime:failed("b:1", 503, "0.010 : ", NO_MARK) -- b:1 has responded, so this does not count towards an ejection.
        end
        assert.same({ "b:1", "c:1", "d:1" }, unblocked(runtime))
    end)

    -- The first try fails, and the balancer refuses to retry. runtime:failed has already counted the failure, so worker:finished must not
    -- count it again. It therefore takes two more failures to eject the peer.
    it("count a refused retry once", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", FOUR_PEERS)
        runtime:failed("a:1", 502, NO_RESPONSE, NO_MARK)
        worker:finished("u", 502, reader({
            upstream_addr = "a:1, a:1", upstream_header_time = "-, -", headgate_peer = RETRY_REFUSED,
        }))
        runtime:failed("a:1", 502, NO_RESPONSE, NO_MARK)
        assert.equal(4, #unblocked(runtime))
        runtime:failed("a:1", 502, NO_RESPONSE, NO_MARK)
        assert.equal(3, #unblocked(runtime))
    end)

    it("are ejected in only one worker when the shared dict is full", function()
        local worker, other = new_worker(), new_worker()
        local runtime, other_runtime = worker:runtime("u", FOUR_PEERS), other:runtime("u", FOUR_PEERS)
        -- Two failures are stored while the dict still has room. The third failure ejects the peer, but that cannot be shared.
        worker.ejections:record_failure("u|a:1")
        worker.ejections:record_failure("u|a:1")
        proxy.dict.full = true
        fail_requests(worker, "a:1", 1)
        other:runtime("u", FOUR_PEERS)
        other_runtime:sync_health()
        assert.equal(3, #unblocked(runtime))
        assert.equal(4, #unblocked(other_runtime))
    end)

    -- Workers tell each other about ejections through numbered events. A worker that is more than 256 events behind reads the state of all
    -- its peers instead. Here, worker2 misses the ejections in 300 other upstreams, and must still learn that d:1 is ejected.
    it("are refreshed when a worker has missed many events", function()
        local worker1, worker2 = new_worker(), new_worker()
        worker1:runtime("u", FOUR_PEERS)
        local other_runtime = worker2:runtime("u", FOUR_PEERS)
        for i = 1, 300 do
            worker1:runtime("x" .. i, { peers = { "a:1" } })
            for _ = 1, 3 do
                worker1:finished("x" .. i, 502, failed_at("a:1"))
            end
        end
        fail_requests(worker1, "d:1")
        for i = 1, 300 do
            worker1:finished("x" .. i, 502, failed_at("a:1"))
        end
        other_runtime:sync_health()
        assert.same({ "a:1", "b:1", "c:1" }, unblocked(other_runtime))
    end)

    describe("in slow start", function()
        local BEFORE_SCALE_UP = { peers = { "a:1", "b:1" }, slowStartMs = 10000 }
        local AFTER_SCALE_UP = { peers = { "a:1", "b:1", "c:1" }, slowStartMs = 10000 }

        it("include added peers, but not the first peers of an upstream", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", BEFORE_SCALE_UP)
            assert.is_nil(runtime.ready[1].share)
            slow_start.record(proxy.dict, "u", BEFORE_SCALE_UP, AFTER_SCALE_UP, clock.at)
            runtime = worker:runtime("u", AFTER_SCALE_UP)
            runtime:sync_health()
            local c = runtime.ready[3]
            assert.equal(0.1, c.share)
            clock.at = clock.at + 5
            runtime:sync_health()
            assert.equal(0.5, c.share)
            assert.equal(0.5, runtime:describe_peer(c, false).share)
            -- Another worker sees the same start, whenever it looks.
            local other = new_worker():runtime("u", AFTER_SCALE_UP)
            other:sync_health()
            assert.equal(0.5, other.ready[3].share)
            clock.at = clock.at + 5
            runtime:sync_health()
            assert.is_nil(c.share)
            assert.is_nil(runtime.ready[1].share)
            assert.is_false(runtime.has_temporary_states) -- no periodic work is left
        end)

        it("include peers that return from an ejection", function()
            local worker = new_worker()
            local runtime = worker:runtime("u", { peers = FOUR_PEERS.peers, slowStartMs = 10000 })
            fail_requests(worker, "b:1")
            clock.at = clock.at + 6
            runtime:sync_health()
            assert.equal(0.1, runtime.ready[2].share)
        end)

        it("include peers that were removed and added again", function()
            local worker = new_worker()
            worker:runtime("u", AFTER_SCALE_UP)
            worker:runtime("u", BEFORE_SCALE_UP)
            slow_start.record(proxy.dict, "u", BEFORE_SCALE_UP, AFTER_SCALE_UP, clock.at)
            local runtime = worker:runtime("u", AFTER_SCALE_UP)
            runtime:sync_health()
            assert.equal(0.1, runtime.ready[3].share)
        end)
    end)

    it("read no variables in the log phase while all are healthy", function()
        local worker = new_worker()
        worker:runtime("u", FOUR_PEERS)
        local function get(name)
            error("read $" .. name)
        end
        worker:finished("u", 200, get)
        worker:finished("u", 404, get)
        worker:finished("other", 502, get)
    end)

    it("report their response times to the algorithm", function()
        local worker, seen = new_worker(), {}
        local runtime = worker:runtime("u", FOUR_PEERS)
        runtime:set_observer({
            observe = function(_, peer, seconds, failed)
                seen[#seen + 1] = { peer.address, seconds, failed }
            end,
        })
        worker:finished("u", 200, response_from("a:1", "0.250"))
        worker:finished("u", 200, reader({
            upstream_addr = "a:1, b:1", upstream_header_time = "-, 0.030",
            upstream_response_time = "0.010, 0.040",
        }))
        worker:finished("u", 504, failed_at("c:1"))
        worker:finished("u", 503, response_from("d:1"))
        runtime:failed("b:1", 502, NO_RESPONSE, NO_MARK)
        -- The 503 from d:1 counts as failed, so that an overloaded peer does not look fast. The last entry comes from runtime:failed, which
        -- has no response time to report.
        assert.same({
            { "a:1", 0.25, false }, { "b:1", 0.04, false }, { "c:1", 0.001, true },
            { "d:1", 0.001, true }, { "b:1", 0, true },
        }, seen)
    end)

    it("are forgotten with their upstream when nothing is in flight", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", { peers = { "a:1" }, algorithm = "least_conn" })
        runtime:enter(runtime.ready[1])
        local function gone() return false end
        worker:sweep(gone, function() end)
        assert.equal(runtime, worker.runtimes.u)
        worker:finished("u", 200, reader({ headgate_peer = "a:1" }))
        worker:sweep(gone, function() end)
        assert.is_nil(worker.runtimes.u)
    end)

    it("keep their counters for as long as the upstream is there", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", { peers = { "a:1" }, algorithm = "p2c" })
        local counter = runtime.ready[1].counter
        runtime:enter(runtime.ready[1])
        for _ = 1, 30 do
            clock.at = clock.at + 61 -- a sweep renews the shared state only once a minute
            worker:sweep(nil, function() end)
        end
        assert.equal(counter, runtime.ready[1].counter)
        assert.equal(1, worker.load(runtime.ready[1]))
    end)

    it("earn retry budget from the requests before the first retry", function()
        local runtime = new_worker():runtime("u", FOUR_PEERS)
        for _ = 1, 1000 do
            clock.at = clock.at + 0.001
            assert.is_true(runtime:began())
        end
        local granted = 0
        for _ = 1, 300 do
            if runtime:retry() then
                granted = granted + 1
            end
        end
        -- 20 % of one second's requests, plus the minimum of three.
        assert.is_true(granted >= 200 and granted <= 204, granted)
        assert.same({ retries = granted, refused = 300 - granted }, runtime.counts)
    end)

    it("apply new settings to an existing retry budget", function()
        local worker = new_worker()
        local runtime = worker:runtime("u", { peers = FOUR_PEERS.peers, budget = { percent = 0, min = 1 } })
        assert.same({ true, false }, { runtime:retry(), runtime:retry() })
        assert.equal(runtime, worker:runtime("u", FOUR_PEERS))
        clock.at = clock.at + 1
        -- The new configuration has no `budget`, so the default minimum of three retries applies.
        local granted = { runtime:retry(), runtime:retry(), runtime:retry(), runtime:retry() }
        assert.same({ true, true, true, false }, granted)
    end)

    it("report an upstream as used only after recent requests", function()
        local worker1 = new_worker()
        local runtime = worker1:runtime("u", FOUR_PEERS)
        runtime:began()
        -- A sweep tells the other workers which upstreams were used, but only once a minute.
        clock.at = clock.at + 61
        worker1:sweep()
        assert.same({ "u" }, used_upstreams(new_worker()))
        clock.at = clock.at + 61
        worker1:sweep()
        assert.same({ "u" }, used_upstreams(worker1)) -- the previous sweep's report has not expired yet
        clock.at = clock.at + 61
        worker1:sweep()
        assert.same({}, used_upstreams(worker1))
    end)

    it("yield while many upstreams are renewed", function()
        local worker1, yields = new_worker(), 0
        for i = 1, 2000 do
            worker1:runtime("u" .. i, FOUR_PEERS):began()
        end
        clock.at = clock.at + 61
        worker1:sweep(nil, function() yields = yields + 1 end)
        assert.equal(20, yields) -- once for every 100 upstreams
        assert.equal(2000, #new_worker():list_used_upstreams())
    end)

    it("list upstreams that any worker used or that have an ejection", function()
        local worker1, worker2 = new_worker(), new_worker()
        worker1:runtime("u", FOUR_PEERS)
        worker2:runtime("v", FOUR_PEERS):began()
        worker1:runtime("w", FOUR_PEERS):began()
        for _ = 1, 3 do
            worker1:finished("u", 502, failed_at("a:1"))
        end
        clock.at = clock.at + 61
        worker2:sweep(nil, function() end)
        -- began() counts a request, and was called only for v and w. So u is listed only while it has an ejected peer. The 5-second
        -- ejection of a:1 is over, so eject b:1.
        worker1:runtime("u", FOUR_PEERS)
        for _ = 1, 3 do
            worker1:finished("u", 502, failed_at("b:1"))
        end
        assert.same({ "u", "v", "w" }, used_upstreams(worker1))
        assert.same({ "u", "v" }, used_upstreams(new_worker())) -- worker1 has not swept, so only it knows that w was used
    end)

    for name, case in pairs({
        ["a healthy upstream"] = { pushed = { peers = { "a:1" }, draining = { "b:1" } } },
        ["one without peers"] = { pushed = {} },
        ["one with a peer that is down"] = { pushed = { peers = FOUR_PEERS.peers, down = { "a:1" } } },
        ["one that counts requests"] = { pushed = { peers = FOUR_PEERS.peers, algorithm = "ewma" } },
        ["one with limits"] = { pushed = { peers = FOUR_PEERS.peers, limits = { peer = 5 } } },
        ["one in panic mode"] = { pushed = FOUR_PEERS, ejected = { "a:1", "b:1", "c:1" } },
    }) do
        it("describe " .. name .. " without loading it", function()
            -- The worker `scraped` serves a request for the metrics, and has never loaded the upstream.
            local serving, scraped = new_worker(), new_worker()
            local runtime = serving:runtime("u", case.pushed)
            for _, address in ipairs(case.ejected or {}) do
                fail_requests(serving, address)
            end
            local _, with_ejection = scraped:list_used_upstreams()
            local description = scraped:describe_unloaded("u", case.pushed, with_ejection.u)
            assert.same(runtime:describe(), description)
            assert.same({}, scraped.runtimes)
        end)
    end

    it("report their statistics only once", function()
        local worker, seen = new_worker(), {}
        worker:runtime("u", FOUR_PEERS)
        worker:runtime("v", FOUR_PEERS)
        fail_requests(worker, "a:1")
        local function note(id, counts) seen[id] = (seen[id] or 0) + counts.ejections end
        worker:take_counts(note)
        assert.same({ u = 1 }, seen)
        worker:take_counts(note)
        assert.same({ u = 1 }, seen)
    end)
end)

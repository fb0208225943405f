local peers_fixture = require "spec.support.peers_fixture"
local slow_start = require "headgate.upstream.slow_start"

local open, reader = peers_fixture.open, peers_fixture.reader

--- Variables of a request whose last try ended without an answer.
local function failed_at(address)
    return reader({
        upstream_addr = address, upstream_header_time = "-", upstream_response_time = "0.001",
    })
end

local function answered_by(address, seconds)
    return reader({
        upstream_addr = address, upstream_header_time = seconds or "0.001",
        upstream_response_time = seconds or "0.001",
    })
end

local function used_by(worker)
    local ids = worker:used()
    table.sort(ids)
    return ids
end

describe("peers", function()
    local proxy, clock

    before_each(function()
        proxy = peers_fixture.proxy()
        clock = proxy.clock
    end)

    local function worker(o)
        return peers_fixture.worker(proxy, o)
    end

    local FOUR = { peers = { "a:1", "b:1", "c:1", "d:1" } }

    --- Let a peer fail as often as it takes to eject it.
    local function eject(w, address, times)
        for _ = 1, times or 3 do
            w:finished("u", 502, failed_at(address))
        end
    end

    it("are kept over pushes", function()
        local w = worker()
        local first = w:runtime("u", { peers = { "a:1", "b:1" }, weights = { 2, 3 } })
        local a, b = first.ready[1], first.ready[2]
        local second = w:runtime("u", { peers = { "b:1", "c:1" }, draining = { "a:1" } })
        assert.equal(first, second)
        assert.equal(b, second.ready[1])
        assert.equal(a, second.draining[1])
        assert.equal(1, b.weight)
        -- Another upstream has tables of its own.
        assert.not_equal(b, w:runtime("v", { peers = { "b:1" } }).ready[1])
    end)

    it("are ejected after failures in a row, for all workers, at once", function()
        local one, two = worker(), worker()
        local runtime, other = one:runtime("u", FOUR), two:runtime("u", FOUR)
        eject(one, "b:1", 2)
        assert.same({ "a:1", "b:1", "c:1", "d:1" }, open(runtime))
        eject(one, "b:1", 1)
        assert.same({ "a:1", "c:1", "d:1" }, open(runtime))
        other:look()
        assert.same({ "a:1", "c:1", "d:1" }, open(other))
        -- One that looks at the upstream for the first time knows it, too.
        assert.same({ "a:1", "c:1", "d:1" }, open(worker():runtime("u", FOUR)))
        assert.equal(1, #proxy.logged)
        assert.matches("endpoint b:1 of u failed 3 times in a row: ejected for 5000 ms",
            proxy.logged[1], 1, true)
    end)

    it("count failures of all workers, and a success ends the row", function()
        local one, two = worker(), worker()
        local runtime = one:runtime("u", FOUR)
        two:runtime("u", FOUR)
        eject(one, "b:1", 1)
        eject(two, "b:1", 1)
        one:finished("u", 200, answered_by("b:1"))
        eject(two, "b:1", 2)
        assert.equal(4, #open(runtime))
        eject(one, "b:1", 1)
        assert.equal(3, #open(runtime))
    end)

    it("return by the clock, and stay away longer each time", function()
        local w, other = worker(), worker()
        local runtime = w:runtime("u", FOUR)
        other:runtime("u", FOUR)
        local outs = {}
        for _ = 1, 3 do
            eject(w, "b:1")
            outs[#outs + 1] = runtime.ready[2].until_when - clock.at
            clock.at = runtime.ready[2].until_when - 0.01
            runtime:look()
            assert.same({ "a:1", "c:1", "d:1" }, open(runtime))
            clock.at = clock.at + 0.02
            runtime:look()
            other:sweep(nil, function() end)
            assert.equal(4, #open(runtime))
        end
        assert.same({ 5, 10, 20 }, outs)
        -- Each return is told once, though both workers see it.
        assert.equal(6, #proxy.logged)
        -- It was well for long: the back-off begins again.
        clock.at = clock.at + 400
        eject(w, "b:1")
        assert.equal(5, runtime.ready[2].until_when - clock.at)
    end)

    for _, jump in ipairs({ -7 * 86400, -3600, 3600, 80000 }) do
        it("are out for as long when the wall clock jumps by " .. jump, function()
            local w = worker()
            local runtime = w:runtime("u", FOUR)
            eject(w, "b:1")
            clock.jumped = clock.jumped + jump
            -- A worker that looks for the first time now sees the same.
            local later = worker()
            assert.same({ "a:1", "c:1", "d:1" }, open(later:runtime("u", FOUR)))
            assert.same({ 1, 0 }, { later.ejections:history("u|b:1") })
            clock.at = clock.at + 4.9
            runtime:look()
            assert.equal(3, #open(runtime))
            clock.at = clock.at + 0.2
            runtime:look()
            assert.equal(4, #open(runtime))
            assert.equal(4, #open(worker():runtime("u", FOUR)))
            assert.is_nil(w.ejections:ejected("u|b:1"))
            assert.same({}, used_by(worker()))
            -- How often it was out is remembered, and for no longer than it should be.
            eject(w, "b:1")
            assert.equal(10, runtime.ready[2].until_when - clock.at)
            clock.jumped = clock.jumped + jump
            clock.at = clock.at + 400
            runtime:look()
            eject(w, "b:1")
            assert.equal(5, runtime.ready[2].until_when - clock.at)
        end)
    end

    it("forget failures of long ago though the wall clock was put back", function()
        local w = worker()
        assert.equal(1, w.ejections:failure("u|b:1"))
        clock.jumped = -86400
        clock.at = clock.at + 599
        assert.equal(2, w.ejections:failure("u|b:1"))
        clock.at = clock.at + 1
        assert.same({ 0, 0 }, { w.ejections:history("u|b:1") })
        assert.equal(1, w.ejections:failure("u|b:1"))
    end)

    it("stay away no longer than the policy says, with a jitter", function()
        local w = worker()
        w.ejections.random = function() return 1 end
        local back_off = function(times)
            return w.ejections:back_off(times, { base = 5, max = 300 })
        end
        assert.equal(6, back_off(1))
        assert.equal(360, back_off(7))
        assert.equal(360, back_off(5000))
    end)

    it("are all used when more than half are out", function()
        local w = worker()
        local runtime = w:runtime("u", FOUR)
        eject(w, "a:1")
        eject(w, "b:1")
        assert.same({ "c:1", "d:1" }, open(runtime))
        assert.is_false(runtime.panic)
        eject(w, "c:1")
        assert.is_true(runtime.panic)
        assert.equal(4, #open(runtime))
        assert.is_true(runtime:describe().panic)
        local single = w:runtime("v", { peers = { "a:1" } })
        for _ = 1, 3 do
            w:finished("v", 504, failed_at("a:1"))
        end
        assert.same({ "a:1" }, open(single))
    end)

    it("are left alone, too, when others are there in reserve for all of them", function()
        local w = worker()
        local pushed = { peers = { "a:1" }, draining = { "b:1", "c:1" }, reserve = true }
        local runtime = w:runtime("u", pushed)
        assert.same({ "a:1" }, open(runtime))
        eject(w, "a:1")
        assert.same({}, open(runtime))
        assert.is_false(runtime.panic)
        pushed.down = { "a:1" }
        assert.same({}, open(w:runtime("v", pushed)))
        pushed.draining = nil
        assert.same({ "a:1" }, open(w:runtime("v", pushed)))
    end)

    it("that checks found ill are away while another one is up", function()
        local w = worker()
        local runtime = w:runtime("u", { peers = { "a:1", "b:1", "c:1" }, down = { "a:1" } })
        assert.same({ "b:1", "c:1" }, open(runtime))
        eject(w, "b:1")
        assert.same({ "c:1" }, open(runtime))
        eject(w, "c:1")
        assert.same({ "b:1", "c:1" }, open(runtime))
        runtime = w:runtime("w", { peers = { "a:1", "b:1" }, down = { "a:1", "b:1" } })
        assert.equal(2, #open(runtime))
        assert.equal(2, runtime:describe().down)
        assert.same({ "a:1", "b:1" }, open(w:runtime("v", { peers = { "a:1", "b:1" } })))
    end)

    it("are not ejected by answers, unless by chosen statuses", function()
        local w = worker()
        local runtime = w:runtime("u", FOUR)
        for _ = 1, 5 do
            w:finished("u", 502, answered_by("a:1"))
            w:finished("u", 499, failed_at("a:1"))
        end
        assert.equal(4, #open(runtime))
        runtime = w:runtime("u", {
            peers = FOUR.peers, ejection = { failures = 2, statuses = { 429, 503 } },
        })
        for _ = 1, 2 do
            w:finished("u", 429, answered_by("a:1"))
            w:finished("u", 500, answered_by("b:1"))
            w:finished("u", 499, failed_at("b:1"))
        end
        assert.same({ "b:1", "c:1", "d:1" }, open(runtime))
        runtime = w:runtime("v", { peers = FOUR.peers, ejection = { off = true } })
        for _ = 1, 5 do
            w:finished("v", 502, failed_at("a:1"))
        end
        assert.equal(4, #open(runtime))
    end)

    it("are ejected by tries that nginx repeats", function()
        local w = worker()
        local runtime = w:runtime("u", FOUR)
        for _ = 1, 3 do
            assert.equal("", runtime:failed("a:1", 502, "- : ", ""))
            runtime:failed("b:1", 503, "0.010 : ", "")
        end
        assert.same({ "b:1", "c:1", "d:1" }, open(runtime))
    end)

    it("count a refused retry once", function()
        local w = worker()
        local runtime = w:runtime("u", FOUR)
        runtime:failed("a:1", 502, "- : ", "")
        w:finished("u", 502, reader({
            upstream_addr = "a:1, a:1", upstream_header_time = "-, -", headgate_peer = "-",
        }))
        runtime:failed("a:1", 502, "- : ", "")
        assert.equal(4, #open(runtime))
        runtime:failed("a:1", 502, "- : ", "")
        assert.equal(3, #open(runtime))
    end)

    it("work for one worker alone when the dict is full", function()
        local w, other = worker(), worker()
        local runtime, theirs = w:runtime("u", FOUR), other:runtime("u", FOUR)
        w.ejections:failure("u|a:1")
        w.ejections:failure("u|a:1")
        proxy.dict.full = true
        eject(w, "a:1", 1)
        other:runtime("u", FOUR)
        theirs:look()
        assert.equal(3, #open(runtime))
        assert.equal(4, #open(theirs))
    end)

    it("catch up when they missed many events", function()
        local one, two = worker(), worker()
        one:runtime("u", FOUR)
        local theirs = two:runtime("u", FOUR)
        for i = 1, 300 do
            one:runtime("x" .. i, { peers = { "a:1" } })
            for _ = 1, 3 do
                one:finished("x" .. i, 502, failed_at("a:1"))
            end
        end
        eject(one, "d:1")
        for i = 1, 300 do
            one:finished("x" .. i, 502, failed_at("a:1"))
        end
        theirs:look()
        assert.same({ "a:1", "b:1", "c:1" }, open(theirs))
    end)

    describe("in slow start", function()
        local SLOW = { peers = { "a:1", "b:1" }, slowStartMs = 10000 }
        local MORE = { peers = { "a:1", "b:1", "c:1" }, slowStartMs = 10000 }

        it("are new ones, not those of a new upstream", function()
            local w = worker()
            local runtime = w:runtime("u", SLOW)
            assert.is_nil(runtime.ready[1].share)
            slow_start.record(proxy.dict, "u", SLOW, MORE, clock.at)
            runtime = w:runtime("u", MORE)
            runtime:look()
            local c = runtime.ready[3]
            assert.equal(0.1, c.share)
            clock.at = clock.at + 5
            runtime:look()
            assert.equal(0.5, c.share)
            assert.equal(0.5, runtime:describe_peer(c, false).share)
            -- Another worker sees the same start, whenever it looks.
            local other = worker():runtime("u", MORE)
            other:look()
            assert.equal(0.5, other.ready[3].share)
            clock.at = clock.at + 5
            runtime:look()
            assert.is_nil(c.share)
            assert.is_nil(runtime.ready[1].share)
            assert.is_false(runtime.busy)
        end)

        it("are returned ones", function()
            local w = worker()
            local runtime = w:runtime("u", { peers = FOUR.peers, slowStartMs = 10000 })
            eject(w, "b:1")
            clock.at = clock.at + 6
            runtime:look()
            assert.equal(0.1, runtime.ready[2].share)
        end)

        it("are those that left and came again", function()
            local w = worker()
            w:runtime("u", MORE)
            w:runtime("u", SLOW)
            slow_start.record(proxy.dict, "u", SLOW, MORE, clock.at)
            local runtime = w:runtime("u", MORE)
            runtime:look()
            assert.equal(0.1, runtime.ready[3].share)
        end)
    end)

    describe("in flight", function()
        local LEAST = { peers = { "a:1", "b:1" }, algorithm = "least_conn" }

        it("are counted over all workers, and a dead worker's are not", function()
            local one, two = worker(), worker()
            local runtime, theirs = one:runtime("u", LEAST), two:runtime("u", LEAST)
            assert.is_true(runtime:enter(runtime.ready[1]))
            assert.is_true(theirs:enter(theirs.ready[1]))
            assert.is_true(theirs:enter(theirs.ready[2]))
            assert.equal(2, one.load(runtime.ready[1]))
            assert.equal(3, runtime:describe().inFlight)
            local three = worker({ alive = function(pid) return pid ~= two.pid end })
            assert.equal(1, one.load(runtime.ready[1]))
            assert.equal(0, three.load(three:runtime("u", LEAST).ready[2]))
        end)

        it("end in the log phase, or when nginx takes another peer", function()
            local w = worker()
            local runtime = w:runtime("u", LEAST)
            local a, b = runtime.ready[1], runtime.ready[2]
            runtime:enter(a)
            assert.equal("a:1", runtime:mark(a, ""))
            assert.equal("", runtime:failed("a:1", 502, "- : ", "a:1"))
            assert.equal(0, w.load(a))
            runtime:enter(b)
            w:finished("u", 200, reader({
                upstream_addr = "a:1, b:1", upstream_header_time = "-, 0.001",
                headgate_peer = "b:1",
            }))
            assert.equal(0, w.load(b))
            -- One that came before requests were counted.
            w:finished("u", 200, answered_by("a:1"))
            assert.equal(0, w.load(a))
        end)

        it("are kept for a peer that left until they end", function()
            local w = worker()
            local runtime = w:runtime("u", LEAST)
            local a = runtime.ready[1]
            runtime:enter(a)
            w:runtime("u", { peers = { "b:1" }, algorithm = "least_conn" })
            assert.equal(1, w.load(a))
            assert.equal(a, w:runtime("u", LEAST).ready[1])
            assert.equal(1, w.load(a))
            runtime = w:runtime("u", { peers = { "b:1" } })
            w:finished("u", 200, reader({ headgate_peer = "a:1" }))
            assert.equal(0, a.mine)
            assert.is_nil(runtime.known["a:1"])
            assert.is_false(runtime.attentive)
        end)

        it("count alone without a counter", function()
            local w = worker()
            w.counters.slot = nil
            local runtime = w:runtime("u", { peers = { "a:1" }, limits = { peer = 1 } })
            assert.is_true(runtime:enter(runtime.ready[1]))
            assert.is_false(runtime:enter(runtime.ready[1]))
            assert.equal(1, w.load(runtime.ready[1]))
        end)

        it("are bounded for each peer, over all workers", function()
            local limited = { peers = { "a:1", "b:1" }, limits = { peer = 2 } }
            local one, two = worker(), worker()
            local runtime, theirs = one:runtime("u", limited), two:runtime("u", limited)
            assert.is_true(runtime:enter(runtime.ready[1]))
            assert.is_true(theirs:enter(theirs.ready[1]))
            assert.is_false(runtime:enter(runtime.ready[1]))
            assert.same({ "b:1" }, open(runtime))
            assert.equal(2, one.load(runtime.ready[1]))
            -- It ends in the other worker.
            theirs:leave(theirs.ready[1])
            runtime:look()
            assert.same({ "a:1", "b:1" }, open(runtime))
        end)
    end)

    describe("with limits", function()
        local function admit(runtime) return runtime.admission:enter() end

        it("let no more in than the circuit breaker says", function()
            local one, two = worker(), worker()
            local runtime = one:runtime("u", { peers = { "a:1" }, limits = { requests = 2 } })
            local theirs = two:runtime("u", { peers = { "a:1" }, limits = { requests = 2 } })
            assert.is_true(admit(runtime))
            assert.is_true(admit(theirs))
            assert.same({ false, 1 }, { admit(runtime) })
            assert.equal(1, runtime.counts.broken)
            two:finished("u", 200, reader({ headgate_peer = "+" }))
            assert.is_true(admit(runtime))
        end)

        local QUEUED = { peers = { "a:1", "b:1" }, limits = { peer = 1, queue = 1, queueMs = 200 } }

        it("let requests wait for room", function()
            local w = worker()
            local runtime = w:runtime("u", QUEUED)
            assert.is_true(admit(runtime))
            assert.is_true(admit(runtime))
            local other = worker()
            proxy.on_wait = function()
                assert.equal(1, runtime:describe().queued)
                assert.equal(1, other:runtime("u", QUEUED):describe().queued)
                -- The queue is full: nobody else waits.
                assert.same({ false, 1 }, { admit(runtime) })
                w:finished("u", 200, reader({ headgate_peer = "+" }))
            end
            local before = clock.at
            assert.is_true(admit(runtime))
            assert.equal(before, clock.at)
            assert.equal(0, runtime:describe().queued)
            assert.equal(2, runtime.admission.running)
        end)

        it("see room that another worker made", function()
            local one, two = worker(), worker()
            local runtime = one:runtime("u", QUEUED)
            admit(runtime)
            admit(two:runtime("u", QUEUED))
            proxy.on_wait = function()
                proxy.on_wait = nil
                two:finished("u", 200, reader({ headgate_peer = "+" }))
            end
            local before = clock.at
            assert.is_true(admit(runtime))
            assert.is_true(clock.at - before <= 0.011)
        end)

        it("refuse after a while", function()
            local w = worker()
            local runtime = w:runtime("u", {
                peers = { "a:1" }, limits = { peer = 1, queue = 5, queueMs = 2500 },
            })
            admit(runtime)
            local before = clock.at
            assert.same({ false, 3 }, { admit(runtime) })
            assert.is_true(clock.at - before >= 2.5 and clock.at - before < 2.6)
            assert.equal(1, runtime.counts.overflowed)
            assert.equal(0, runtime.admission:waiting())
        end)

        it("have room only at peers that may be picked", function()
            local w = worker()
            local runtime = w:runtime("u", {
                peers = FOUR.peers, limits = { peer = 1 }, ejection = { failures = 1 },
            })
            w:finished("u", 502, failed_at("a:1"))
            for _ = 1, 3 do
                assert.is_true(admit(runtime))
            end
            assert.same({ false, 1 }, { admit(runtime) })
        end)

        it("come and go by pushes without a leak", function()
            local w = worker()
            local runtime = w:runtime("u", QUEUED)
            admit(runtime)
            w:runtime("u", { peers = { "a:1" } })
            assert.is_true(runtime.attentive)
            w:finished("u", 200, reader({ headgate_peer = "+" }))
            assert.equal(0, runtime.admission.running)
            assert.is_false(runtime.attentive)
            -- One that was not counted ends when there are limits.
            w:runtime("u", QUEUED)
            w:finished("u", 200, answered_by("a:1"))
            assert.equal(0, runtime.admission.running)
        end)
    end)

    it("need nothing from the log phase when all is well", function()
        local w = worker()
        w:runtime("u", FOUR)
        local function get(name)
            error("read $" .. name)
        end
        w:finished("u", 200, get)
        w:finished("u", 404, get)
        w:finished("other", 502, get)
    end)

    it("tell the algorithm how fast they are", function()
        local w, seen = worker(), {}
        local runtime = w:runtime("u", FOUR)
        runtime:observe_by({
            observe = function(_, p, seconds, ill)
                seen[#seen + 1] = { p.address, seconds, ill }
            end,
        })
        w:finished("u", 200, answered_by("a:1", "0.250"))
        w:finished("u", 200, reader({
            upstream_addr = "a:1, b:1", upstream_header_time = "-, 0.030",
            upstream_response_time = "0.010, 0.040",
        }))
        w:finished("u", 504, failed_at("c:1"))
        w:finished("u", 503, answered_by("d:1"))
        runtime:failed("b:1", 502, "- : ", "")
        assert.same({
            { "a:1", 0.25, false }, { "b:1", 0.04, false }, { "c:1", 0.001, true },
            { "d:1", 0.001, true }, { "b:1", 0, true },
        }, seen)
    end)

    it("are forgotten with their upstream when nothing is in flight", function()
        local w = worker()
        local runtime = w:runtime("u", { peers = { "a:1" }, algorithm = "least_conn" })
        runtime:enter(runtime.ready[1])
        local function gone() return false end
        w:sweep(gone, function() end)
        assert.equal(runtime, w.runtimes.u)
        w:finished("u", 200, reader({ headgate_peer = "a:1" }))
        w:sweep(gone, function() end)
        assert.is_nil(w.runtimes.u)
    end)

    it("keep their counters for as long as the upstream is there", function()
        local w = worker()
        local runtime = w:runtime("u", { peers = { "a:1" }, algorithm = "p2c" })
        local counter = runtime.ready[1].counter
        runtime:enter(runtime.ready[1])
        for _ = 1, 30 do
            clock.at = clock.at + 61
            w:sweep(nil, function() end)
        end
        assert.equal(counter, runtime.ready[1].counter)
        assert.equal(1, w.load(runtime.ready[1]))
    end)

    it("give retries what the requests before the first one are worth", function()
        local runtime = worker():runtime("u", FOUR)
        for _ = 1, 1000 do
            clock.at = clock.at + 0.001
            assert.is_true(runtime:began())
        end
        local granted = 0
        for _ = 1, 300 do
            granted = granted + (runtime:retry() and 1 or 0)
        end
        -- 20 % of a second's requests, and three.
        assert.is_true(granted >= 200 and granted <= 204, granted)
        assert.same({ retries = granted, refused = 300 - granted }, runtime.counts)
    end)

    it("keep the retry budget over a push, with its new share", function()
        local w = worker()
        local runtime = w:runtime("u", { peers = FOUR.peers, budget = { percent = 0, min = 1 } })
        assert.same({ true, false }, { runtime:retry(), runtime:retry() })
        assert.equal(runtime, w:runtime("u", FOUR))
        clock.at = clock.at + 1
        local now = { runtime:retry(), runtime:retry(), runtime:retry(), runtime:retry() }
        assert.same({ true, true, true, false }, now)
    end)

    it("tell an upstream as used only while it is", function()
        local one = worker()
        local runtime = one:runtime("u", FOUR)
        runtime:began()
        clock.at = clock.at + 61
        one:sweep()
        assert.same({ "u" }, used_by(worker()))
        clock.at = clock.at + 61
        one:sweep()
        assert.same({ "u" }, used_by(one)) -- told at the sweep before
        clock.at = clock.at + 61
        one:sweep()
        assert.same({}, used_by(one))
    end)

    it("let others run while many upstreams are renewed", function()
        local one, yields = worker(), 0
        for i = 1, 2000 do
            one:runtime("u" .. i, FOUR):began()
        end
        clock.at = clock.at + 61
        one:sweep(nil, function() yields = yields + 1 end)
        assert.equal(20, yields)
        assert.equal(2000, #worker():used())
    end)

    it("tell which upstreams were used, by any worker, or have somebody ejected", function()
        local one, two = worker(), worker()
        one:runtime("u", FOUR)
        two:runtime("v", FOUR):began()
        one:runtime("w", FOUR):began()
        for _ = 1, 3 do
            one:finished("u", 502, failed_at("a:1"))
        end
        clock.at = clock.at + 61
        two:sweep(nil, function() end)
        one:runtime("u", FOUR)
        for _ = 1, 3 do
            one:finished("u", 502, failed_at("b:1"))
        end
        assert.same({ "u", "v", "w" }, used_by(one))
        assert.same({ "u", "v" }, used_by(worker()))
    end)

    for name, case in pairs({
        ["a healthy upstream"] = { pushed = { peers = { "a:1" }, draining = { "b:1" } } },
        ["one without peers"] = { pushed = {} },
        ["one with a peer that is down"] = { pushed = { peers = FOUR.peers, down = { "a:1" } } },
        ["one that counts requests"] = { pushed = { peers = FOUR.peers, algorithm = "ewma" } },
        ["one with limits"] = { pushed = { peers = FOUR.peers, limits = { peer = 5 } } },
        ["one in panic mode"] = { pushed = FOUR, ejected = { "a:1", "b:1", "c:1" } },
    }) do
        it("describe " .. name .. " without loading it", function()
            local serving, scraped = worker(), worker()
            local runtime = serving:runtime("u", case.pushed)
            for _, address in ipairs(case.ejected or {}) do
                eject(serving, address)
            end
            local _, with_ejection = scraped:used()
            local description = scraped:describe_unloaded("u", case.pushed, with_ejection.u)
            assert.same(runtime:describe(), description)
            assert.same({}, scraped.runtimes)
        end)
    end

    it("tell what they counted once", function()
        local w, seen = worker(), {}
        w:runtime("u", FOUR)
        w:runtime("v", FOUR)
        eject(w, "a:1")
        local function note(id, counts) seen[id] = counts.ejections end
        w:take_counts(note)
        assert.same({ u = 1 }, seen)
        w:take_counts(note)
        assert.same({ u = 1 }, seen)
    end)
end)

-- Tests how the balancer picks peers (endpoints) and decides on retries, against a fake nginx.
--
-- A try is "dropped" if it has used a keepalive connection that the peer had already closed. Some nginx builds then add a "spare" try by
-- themselves. With the other builds, the balancer must grant that try.
--
-- Each run_phase() simulates one call from nginx, and its argument describes the earlier tries of the request. So two calls need not belong
-- to the same request. They do share the upstream's state, such as its place in the round robin.
local balancer = require "headgate.upstream.balancer"
local builder = require "headgate.upstream.builder"
local give_up_status = require "headgate.upstream.give_up_status"
local route_policy = require "headgate.upstream.route_policy"
local selection = require "headgate.upstream.selection"
local try_history = require "headgate.upstream.try_history"
local fixture = require "spec.support.fixture"
local peers_fixture = require "spec.support.peers_fixture"

local BUSY = -3 -- NGX_BUSY, the exit code with which the balancer gives up

local function policy_with(limits)
    return ("1,1,1,%d,%d"):format(limits.tries, limits.total_ms or 0)
end

describe("balancer", function()
    local proxy, peers, build

    before_each(function()
        proxy = peers_fixture.proxy()
        peers = peers_fixture.worker(proxy)
        build = builder.new({
            crc32 = function(s) return #s end, random = function() return 1 end,
            now = proxy.clock.now, peers = peers, ngx = { var = {} },
            get = fixture.reader({}),
        })
    end)

    local function pick(upstream, tried)
        local peer = selection.pick(upstream, { tried = tried })
        return peer and peer.address
    end

    --- Run the balancer phase once. `request` describes the request so far, and all of its fields are optional:
    --   failed    how the last try ended, in nginx's words: "failed" for an error or timeout, or "next" for a response whose status
    --             asks for a retry. It is nil before the first try.
    --   status    the status of the last try; the default is 502
    --   addr      $upstream_addr, which has one value per try. For example, "a:1, b:1 : " lists two failed tries. The final " : "
    --             stands for the try that is about to begin.
    --   sent, received, header_time, connect_time, times, statuses
    --             the other $upstream_… variables, in the same format; see calls.var below. "-" means that a try has no such value.
    --   policy    $headgate_policy, the route's timeouts and its number of tries; see policy_with
    --   mark      $headgate_peer, which carries the balancer's notes from one try to the next:
    --               "a:1"  the request is in flight to the peer a:1
    --               "+…"   the request counts towards the upstream's concurrency limit
    --               "…-"   the balancer gave up; "t-" means that it did so after a timeout
    --   ctx       ngx.ctx; pass the same table for all tries of one request
    --   reused    whether the last try reused a keepalive connection; nil simulates an nginx build that does not reveal this
    --   no_spare  true simulates an nginx build that adds no spare try after a dropped try
    --   cache     "miss" for a request that has missed the response cache, or "update" for a background update of that cache
    --   bad_peer  true makes nginx reject the picked peer in set_current_peer()
    -- Return what the balancer has done: peer, more (the further tries granted), timeouts, exit, logged, and the variables in var.
    local function run_phase(upstream, request)
        local calls = {}
        local api = {
            get_last_failure = function() return request.failed, request.status or 502 end,
            set_current_peer = function(p)
                calls.peer = p
                return not request.bad_peer, "refused"
            end,
            set_more_tries = function(n)
                calls.more = n
                return true
            end,
            set_timeouts = function(...)
                calls.timeouts = { ... }
                return true
            end,
        }
        calls.var = {
            headgate_policy = request.policy or "", upstream_addr = request.addr,
            request_method = "GET",
            upstream_bytes_sent = request.sent, upstream_bytes_received = request.received or "0 : ",
            upstream_header_time = request.header_time or "- : ", headgate_peer = request.mark or "",
            upstream_response_time = request.times or "0.001 : -",
            upstream_connect_time = request.connect_time or "0.000 : ",
            upstream_status = request.statuses or (request.status or 502) .. " : ",
        }
        if upstream and request.policy then
            upstream.runtime.policies = true -- without this flag, the balancer does not read $headgate_policy
        end
        local handover = fixture.handover()
        local function claim()
            handover.set_upstream(request.cache == "miss" and "u" or nil)
            return "u"
        end
        handover.set_upstream(not request.cache and "u" or nil)
        local phase = balancer.new({
            get = function(name) return calls.var[name] end, handover = handover, claim = claim,
            ngx = {
                var = calls.var, ctx = request.ctx or {},
                log = function() calls.logged = true end, ERR = 1,
                exit = function(code) calls.exit = code end,
            },
            api = api, state = { stamp = function() return 1 end },
            upstreams = { get = function() return upstream end, last = function() end },
            spare = { given = not request.no_spare }, used_keepalive = function() return request.reused end,
        })
        phase()
        return calls
    end

    local function outcome(calls)
        return { calls.peer, calls.more or 0, calls.exit }
    end

    it("keeps the status of a response whose retry it refuses", function()
        local upstream = build({ peers = { "a:1", "b:1" }, budget = { percent = 0, min = 0 } }, "u")
        for _, status in ipairs({ 403, 404, 429, 500, 502, 503, 504 }) do
            local calls = run_phase(upstream, {
                failed = "next", status = status, addr = "a:1 : ", header_time = "0.001 : ",
            })
            assert.equal(BUSY, calls.exit)
            assert.equal(status, give_up_status.real_status(fixture.reader(calls.var), 502))
        end
    end)

    it("builds upstreams", function()
        local upstream = build({ peers = { "a:1", "b:1" }, draining = { "c:1" } }, "abc")
        assert.equal(3, upstream.count)
        assert.equal("00_http", upstream.pool)
        assert.equal("adaptive", upstream.kind)
        assert.is_nil(upstream.affinity)
        assert.equal(0, build({}, "x").count)
        assert.is_nil(build({ algorithm = "magic", peers = {} }, "x"))
        for _, kind in ipairs({ "round_robin", "least_conn", "p2c", "ewma", "random", "chash" }) do
            local rebuilt = build({ algorithm = kind, peers = { "a:1" } }, "x", upstream)
            assert.equal(kind, rebuilt.kind)
            assert.equal("a:1", pick(rebuilt))
        end
    end)

    it("adds each try to its peer's backlog, except those of a background update, which has no log phase", function()
        local upstream = build({ peers = { "a:1", "b:1" } }, "u")
        local function total_backlog()
            local cells, ready = peers.backlog.cells, upstream.runtime.ready
            return cells[ready[1].cell_index].backlog + cells[ready[2].cell_index].backlog
        end
        assert.is_string(run_phase(upstream, { cache = "update" }).peer)
        assert.equal(0, total_backlog())
        run_phase(upstream, { cache = "miss" })
        assert.equal(1, total_backlog())
        run_phase(upstream, { failed = "failed", addr = "a:1 : ", sent = "0 : " })
        assert.equal(2, total_backlog())
    end)

    it("continues the round robin after a rebuild", function()
        local upstream = build({ peers = { "a:1", "b:1", "c:1" } }, "u")
        assert.same({ "a:1", "b:1" }, { pick(upstream), pick(upstream) })
        assert.equal("c:1", pick(build({ peers = { "a:1", "b:1", "c:1", "d:1" } }, "u", upstream)))
    end)

    it("uses draining peers only when no ready one is left", function()
        local upstream = build({ peers = { "a:1" }, draining = { "b:1" } }, "x")
        assert.equal("a:1", pick(upstream))
        assert.equal("a:1", pick(upstream))
        assert.equal("b:1", pick(upstream, { ["a:1"] = true }))
        assert.equal("b:1", pick(build({ draining = { "b:1" } }, "y")))
        assert.is_nil(pick(upstream, { ["a:1"] = true, ["b:1"] = true }))
        assert.is_nil(pick(build({}, "z")))
    end)

    it("uses blocked peers when all others were tried, but no full ones", function()
        local upstream = build({ peers = { "a:1", "b:1" } }, "x")
        upstream.ready.peers[2].blocked = true
        assert.same({ "a:1", "a:1" }, { pick(upstream), pick(upstream) })
        assert.equal("b:1", pick(upstream, { ["a:1"] = true }))
        -- With a concurrency limit per peer, a blocked peer may be at that limit. So it is not used even as the last resort.
        upstream = build({ peers = { "a:1", "b:1" }, limits = { peer = 1 } }, "y")
        upstream.ready.peers[2].blocked = true
        assert.is_nil(pick(upstream, { ["a:1"] = true }))
    end)

    it("sets a peer, and one more try at a time", function()
        local three_peers = build({ peers = { "a:1", "b:1", "c:1" } }, "u")
        assert.same({ "a:1", 1 }, outcome(run_phase(three_peers, {})))
        local with_policy = run_phase(three_peers, { policy = "1000,2000,500,1,0" })
        assert.same({ "b:1", 0 }, outcome(with_policy))
        assert.same({ 1, 2, 0.5 }, with_policy.timeouts)
        -- A single peer needs no second try.
        assert.same({ "a:1", 0 }, outcome(run_phase(build({ peers = { "a:1" } }, "v"), {})))
    end)

    it("retries on another peer, as often as the policy and the peers allow", function()
        local three_peers = build({ peers = { "a:1", "b:1", "c:1" } }, "u")
        assert.same({ "b:1", 1 }, outcome(run_phase(three_peers, { failed = "failed", addr = "a:1 : " })))
        assert.same({ "c:1", 0 },
            outcome(run_phase(three_peers, { failed = "failed", addr = "a:1, b:1 : " })))
        local with_two_tries = { failed = "failed", addr = "a:1 : ", policy = policy_with({ tries = 2 }) }
        proxy.clock.at = proxy.clock.at + 1 -- refills the retry budget, so that only the policy limits the tries
        assert.equal(0, run_phase(three_peers, with_two_tries).more or 0) -- This is the second of two tries, so no third is granted.
    end)

    it("tries the only peer again if nginx adds a spare try", function()
        -- The balancer grants no second try for a single peer. But nginx may add a try by itself, after a closed keepalive connection.
        local one_peer = build({ peers = { "a:1" } }, "u")
        assert.same({ "a:1", 0 }, outcome(run_phase(one_peer, { failed = "failed", addr = "a:1 : " })))
    end)

    it("refuses a retry so that the client gets 502", function()
        -- The budget pays for one retry per second, so the balancer refuses the second retry.
        local two_peers = build({ peers = { "a:1", "b:1" }, budget = { percent = 1, min = 1 } }, "u")
        local retry = { failed = "failed", addr = "a:1 : " }
        assert.same({ "b:1", 0 }, outcome(run_phase(two_peers, retry)))
        local gave_up = run_phase(two_peers, retry)
        assert.same({ nil, 0, BUSY }, outcome(gave_up))
        assert.equal("-", gave_up.var.headgate_peer)
        assert.equal(1, two_peers.runtime.counts.retries)
        assert.equal(1, two_peers.runtime.counts.refused)
        -- Until the next second refills the budget, a new request is promised no retry.
        assert.same({ "a:1", 0 }, outcome(run_phase(two_peers, {})))
        proxy.clock.at = proxy.clock.at + 1
        assert.same({ "b:1", 1 }, outcome(run_phase(two_peers, {})))
    end)

    it("does not count refused connections as tries, and tries every peer", function()
        -- The policy allows two tries, and the budget is empty. Refused connections must count against neither.
        local config = { peers = { "a:1", "b:1", "c:1", "d:1", "e:1" },
            budget = { percent = 1, min = 0 } }
        local five_peers = build(config, "u")
        local function failed_tries(addr, sent, status)
            return { failed = "failed", status = status or 502, addr = addr .. " : ",
                sent = sent .. " : ", policy = policy_with({ tries = 2 }) }
        end
        assert.same({ "b:1", 1 }, outcome(run_phase(five_peers, failed_tries("a:1", "0"))))
        assert.same({ "c:1", 1 }, outcome(run_phase(five_peers, failed_tries("a:1, b:1", "0, 0"))))
        assert.same({ "d:1", 1 }, outcome(run_phase(five_peers, failed_tries("a:1, b:1, c:1", "0, 0, 0"))))
        -- After the last peer, no further try is granted.
        assert.same({ "e:1", 0 },
            outcome(run_phase(five_peers, failed_tries("a:1, b:1, c:1, d:1", "0, 0, 0, 0"))))
        assert.equal(4, five_peers.runtime.counts.retries)
        -- A try that has sent data or timed out needs the retry budget, which is empty.
        assert.equal(BUSY, run_phase(five_peers, failed_tries("a:1", "120")).exit)
        assert.equal(BUSY, run_phase(five_peers, failed_tries("a:1", "0", 504)).exit)
        assert.same({ 2, true }, { try_history.count_unsent_tries("0, 120, 0 : ") })
        assert.same({ 1, false }, { try_history.count_unsent_tries("0, 120 : ") })
        assert.same({ 0, false }, { try_history.count_unsent_tries(nil) })
    end)

    it("uses the short connect timeout only if another try can follow", function()
        local one_peer = build({ peers = { "a:1" }, reconnectMs = 500 }, "u")
        local call = run_phase(one_peer, {})
        assert.same({ 1, { 0.5 } }, { call.more, call.timeouts })
        -- The table maps a route's policy, "connect,send,read,tries,total", to the connect timeout in seconds that the first try must get.
        for policy, connect in pairs({
            ["2000,1,1,3,0"] = 0.5,
            ["2000,1,1,1,0"] = 2, -- only one try is allowed
            ["2000,1,1,3,0,1"] = 2, -- the final ",1" forbids shortening the timeout
            ["2000,1,1,3,400"] = 2, -- the total timeout leaves no time for another try
            ["100,1,1,3,0"] = 0.1, -- the route's own timeout is shorter
        }) do
            assert.equal(connect, run_phase(one_peer, { policy = policy }).timeouts[1], policy)
        end
        local function after_connect_timeouts(n)
            return run_phase(one_peer, {
                failed = "failed", status = 504, addr = ("a:1, "):rep(n), sent = ("0, "):rep(n),
                statuses = ("504, "):rep(n), connect_time = ("-, "):rep(n),
            })
        end
        for n = 1, 7 do
            call = after_connect_timeouts(n)
            assert.same({ "a:1", 1, { 0.5 } }, { call.peer, call.more, call.timeouts })
        end
        -- After eight short timeouts, the ninth try gets the full timeout of 5 s. The balancer promises a tenth try, but makes it only if
        -- a:1 has been removed from the upstream by then.
        call = after_connect_timeouts(8)
        assert.same({ "a:1", 1, { 5 } }, { call.peer, call.more, call.timeouts })
        assert.equal(BUSY, after_connect_timeouts(9).exit) -- a:1 is still there, so the balancer gives up
        one_peer = build({ peers = { "b:1" }, reconnectMs = 500 }, "u") -- a:1 is removed
        assert.equal("b:1", after_connect_timeouts(9).peer)
    end)

    it("also uses the short connect timeout for the last peer after a connection broke", function()
        local two_peers = build({ peers = { "a:1", "b:1" }, reconnectMs = 500 }, "u")
        -- The connection to a:1 broke after 90 bytes. b:1 is the last peer, but a further try is granted in case connecting times out.
        local call = run_phase(two_peers, { failed = "failed", addr = "a:1 : ", sent = "90 : " })
        assert.same({ "b:1", 1, { 0.5 } }, { call.peer, call.more, call.timeouts })
        -- The connection to b:1 broke too, so no further try is granted.
        call = run_phase(two_peers, {
            failed = "failed", addr = "a:1, b:1 : ", sent = "90, 90 : ", statuses = "502, 502 : ",
            connect_time = "0.000, 0.000 : ", header_time = "-, - : ",
        })
        assert.is_nil(call.more)
    end)

    it("does not charge the budget for a retry after a peer was removed", function()
        -- When a pod becomes unreachable, all its requests fail at once, and their retries would exhaust the budget. So a retry is free if
        -- the failed peer has been removed. That applies only to an upstream with a short connect timeout (reconnectMs).
        local two_peers = build({ peers = { "a:1", "b:1" }, reconnectMs = 500 }, "u")
        -- The budget pays for only a few of these 50 retries.
        local function retried(address)
            local n = 0
            for _ = 1, 50 do
                local call = run_phase(two_peers, { failed = "failed", addr = address .. " : ", sent = "80" })
                n = n + (call.peer and 1 or 0)
            end
            return n
        end
        assert.equal(50, retried("gone:1")) -- this address is not a peer of the upstream
        assert.is_true(retried("a:1") < 10)
    end)

    it("does not use up a promised retry for a refused connection, even if the budget is empty", function()
        local three_peers = build({ peers = { "a:1", "b:1", "c:1" } }, "u")
        for _ = 1, 50 do
            run_phase(three_peers, { failed = "failed", addr = "a:1 : ", sent = "80" })
        end
        -- Those 50 failures have used up the budget, so a new request is promised no retry.
        assert.is_nil(run_phase(three_peers, {}).more)
        -- An older request was promised a retry while there was still budget. Its connection is refused, so it has sent nothing. Such a
        -- retry is free, and does not use up the promise. So the balancer can grant one more try.
        assert.equal(1, run_phase(three_peers, { failed = "failed", addr = "a:1 : ", sent = "0" }).more)
    end)

    it("makes no more tries after the total timeout", function()
        local two_peers = build({ peers = { "a:1", "b:1" } }, "u")
        local retry = {
            failed = "failed", addr = "a:1 : ", policy = policy_with({ tries = 3, total_ms = 1500 }), times = "1.499 : -",
        }
        assert.equal("b:1", run_phase(two_peers, retry).peer)
        retry.times = "1.500 : -"
        assert.equal(BUSY, run_phase(two_peers, retry).exit)
    end)

    it("counts failures against the peer", function()
        local three_peers = build({ peers = { "a:1", "b:1", "c:1" }, ejection = { failures = 1 } }, "u")
        run_phase(three_peers, { failed = "failed", addr = "a:1 : " })
        assert.is_true(three_peers.ready.peers[1].blocked)
        -- b:1 has sent a response header, so this try does not count as its failure.
        run_phase(three_peers, { failed = "next", addr = "b:1 : ", header_time = "0.010 : " })
        assert.is_false(three_peers.ready.peers[2].blocked)
    end)

    it("moves the in-flight count from peer to peer with each try", function()
        local two_peers = build({ peers = { "a:1", "b:1" }, algorithm = "least_conn" }, "u")
        local a, b = two_peers.ready.peers[1], two_peers.ready.peers[2]
        local call = run_phase(two_peers, {})
        assert.equal("a:1", call.var.headgate_peer)
        assert.same({ 1, 0 }, { peers.load(a), peers.load(b) })
        call = run_phase(two_peers, { failed = "failed", addr = "a:1 : ", mark = "a:1" })
        assert.equal("b:1", call.var.headgate_peer)
        assert.same({ 0, 1 }, { peers.load(a), peers.load(b) })
        -- A second request was admitted under a concurrency limit, and must keep its "+".
        call = run_phase(two_peers, { mark = "+" })
        assert.equal("+a:1", call.var.headgate_peer)
        -- nginx rejects the peer of a third request, so that request must not stay counted.
        call = run_phase(two_peers, { bad_peer = true })
        assert.is_true(call.logged)
        assert.equal("", call.var.headgate_peer)
        assert.same({ 1, 1 }, { peers.load(a), peers.load(b) }) -- the second request is at a, and the first at b
    end)

    it("grants the extra try for a dropped connection if nginx does not", function()
        local one_peer = build({ peers = { "a:1" } }, "one")
        -- A dropped try, on a keepalive connection that the peer had closed, must be repeated even if there is only one peer.
        assert.same({ "a:1", 0 }, outcome(run_phase(one_peer, {}))) -- nginx would add that try by itself
        assert.same({ "a:1", 1 }, outcome(run_phase(one_peer, { no_spare = true })))
        local function retry(request)
            request.failed = request.failed or "failed"
            request.addr = request.addr or "a:1 : "
            request.no_spare = true
            return outcome(run_phase(one_peer, request))
        end
        -- The try had a connection, and got no response. This nginx does not reveal whether the connection was reused. So the balancer
        -- guesses that the try was dropped, and repeats it.
        local ctx = {}
        assert.same({ "a:1", 1 }, retry({ ctx = ctx, sent = "120 : " }))
        -- The repeated try fails in the same way. The balancer makes that guess only once per request, so it gives up.
        assert.same({ nil, 0, BUSY }, retry({
            ctx = ctx,
            addr = "a:1, a:1 : ", sent = "120, 120 : ", connect_time = "0.000, 0.000 : ",
            header_time = "-, - : ", statuses = "502, 502 : ",
        }))
        -- A try that could not connect was not dropped, so it is not repeated.
        assert.same({ nil, 0, BUSY }, retry({ sent = "0 : ", connect_time = "- : " }))
        -- The peer has responded with 503, a status that asks for a retry. nginx discards that response, because the balancer had granted
        -- a second try for the case of a dropped connection. So the balancer must make that try, or the client would get no response.
        assert.same({ "a:1", 0 }, retry({
            failed = "next", status = 503, sent = "120 : ", header_time = "0.001 : ",
        }))
    end)

    it("does not count a dropped try against the policy's number of tries", function()
        local two_peers = build({ peers = { "a:1", "b:1" } }, "two")
        local again = run_phase(two_peers, {
            no_spare = true, failed = "failed", addr = "a:1 : ", policy = policy_with({ tries = 1, total_ms = 1000 }),
            sent = "120 : ", connect_time = "0.000 : ", header_time = "- : ",
        })
        -- The policy allows only one try, and so only one peer. That try looks dropped, so it does not count, and is repeated on a:1.
        assert.same({ "a:1", 1 }, outcome(again))
        -- A try that timed out was not dropped. So it uses up the only try, and ends the request.
        again = run_phase(two_peers, {
            no_spare = true, failed = "failed", status = 504, addr = "a:1 : ",
            policy = policy_with({ tries = 1, total_ms = 1000 }), sent = "120 : ",
        })
        assert.same({ BUSY, "t-" }, { again.exit, again.var.headgate_peer })
    end)

    for _, no_spare in ipairs({ false, true }) do
        it("repeats tries over dropped connections, no_spare " .. tostring(no_spare), function()
            local one_peer, ctx = build({ peers = { "a:1" } }, "one"), {}
            local function fail(n, request)
                request.failed = "failed"
                request.no_spare = no_spare
                request.ctx = ctx
                request.addr = ("a:1, "):rep(n)
                request.sent = ("120, "):rep(n)
                return outcome(run_phase(one_peer, request))
            end
            one_peer.runtime.retry = function() return false end -- the budget is used up
            for n = 1, 32 do -- the balancer repeats at most 32 dropped tries of one request
                assert.same({ "a:1", no_spare and 1 or 0 }, fail(n, { reused = true })) -- grants the extra try only if nginx does not
            end
            assert.is_nil(one_peer.ready.peers[1].ejected_until)
            assert.same({ nil, 0, BUSY }, fail(33, { reused = true }))
            ctx = {} -- begins a new request
            -- A partial response, a timeout, and a failure of a new connection are not repeated.
            assert.same({ nil, 0, BUSY }, fail(1, { reused = true, received = "9 : " }))
            assert.same({ nil, 0, BUSY }, fail(1, { reused = true, status = 504 }))
            assert.same({ nil, 0, BUSY }, fail(1, { reused = false }))
        end)
    end

    it("marks a refused retry after a time-out", function()
        local two_peers = build({ peers = { "a:1", "b:1" } }, "u")
        local gave_up = run_phase(two_peers, {
            failed = "failed", addr = "a:1 : ", status = 504, times = "2.0 : ",
            policy = policy_with({ tries = 3, total_ms = 1000 }), -- The first try took 2 s, which exceeds this total.
        })
        assert.same({ BUSY, "t-" }, { gave_up.exit, gave_up.var.headgate_peer })
    end)

    it("skips peers at their concurrency limit", function()
        local two_peers = build({ peers = { "a:1", "b:1" }, limits = { peer = 1 } }, "u")
        -- Each peer takes one request at a time, so the third request finds no peer.
        assert.equal("a:1", run_phase(two_peers, {}).peer)
        assert.equal("b:1", run_phase(two_peers, {}).peer)
        assert.is_nil(run_phase(two_peers, {}).peer)
        -- The first request fails at a:1, which frees that peer. A failed peer is not tried again, and b:1 is full, so the request ends.
        local retry = run_phase(two_peers, { failed = "failed", addr = "a:1 : ", mark = "+a:1" })
        assert.equal(BUSY, retry.exit)
        assert.equal("+-", retry.var.headgate_peer) -- counted towards the limit ("+"), at no peer, and given up ("-")
        assert.same({ 0, 1 },
            { peers.load(two_peers.ready.peers[1]), peers.load(two_peers.ready.peers[2]) })
    end)

    it("sets no peer where there is none", function()
        for _, upstream in ipairs({ build({}, "x"), false }) do
            assert.same({ nil, 0 }, outcome(run_phase(upstream or nil, {})))
            assert.same({ nil, 0 }, outcome(run_phase(upstream or nil, { failed = "failed", addr = "a:1" })))
        end
    end)

    it("parses nginx's upstream variables", function()
        local tried, last, n = try_history.parse_tried_addresses("a:1, [::1]:2 : ")
        assert.same({ ["a:1"] = true, ["[::1]:2"] = true }, tried)
        assert.same({ "[::1]:2", 2 }, { last, n })
        assert.same({}, (try_history.parse_tried_addresses(nil)))
        assert.equal(0.75, try_history.sum_response_times("0.250, 0.500 : -"))
        assert.equal(0, try_history.sum_response_times(nil))
    end)

    it("reads policies", function()
        assert.same({ connect = 1, send = 2, read = 0.5, tries = 4, total = 1.5 },
            route_policy.parse("1000,2000,500,4,1500"))
        assert.is_nil(route_policy.parse("1000,2000,500,4,0").total)
        assert.same({ tries = 3 }, route_policy.parse("odd"))
    end)

    it("lets an upgraded connection be idle for at least an hour", function()
        -- The prefix marks the policy of a request that may be upgraded, such as to a WebSocket. Without more text, the defaults apply.
        assert.same({ connect = 5, send = 3600, read = 3600, tries = 3 },
            route_policy.parse(route_policy.TUNNEL_POLICY_PREFIX))
        assert.same({ connect = 1, send = 3600, read = 7200, tries = 4, total = 1.5 },
            route_policy.parse(route_policy.TUNNEL_POLICY_PREFIX .. "1000,2000,7200000,4,1500"))
    end)
end)

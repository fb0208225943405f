local hang_detector = require "headgate.upstream.hang_detector"
local peers_fixture = require "spec.support.peers_fixture"
local resumable = require "headgate.upstream.affinity.resumable"

local unblocked, reader = peers_fixture.unblocked_addresses, peers_fixture.reader

local ADDRESSES = { "a:1", "b:1", "c:1", "d:1" }

describe("passive health checking", function()
    -- Fail all requests for 40 s, and let another minute pass. check(runtime, has_link) runs once a second.
    local function lose_link(config, check)
        local proxy = peers_fixture.proxy()
        local worker = peers_fixture.worker(proxy)
        local draws = 0
        -- Unequal jitter makes the ejections end at different times, as in production.
        worker.ejections.random = function()
            draws = draws + 1
            return draws % 4 / 4
        end
        local runtime = worker:runtime("u", config)
        for second = 1, 100 do
            proxy.clock.at = proxy.clock.at + 1
            runtime:sync_health()
            for _, address in ipairs(second <= 40 and config.peers or {}) do
                worker:finished("u", 502, reader({ upstream_addr = address, upstream_header_time = "-" }))
            end
            check(runtime, second > 40)
        end
        assert.is_true(draws >= #config.peers, "the outage must cause ejections")
        return runtime
    end

    it("uses all peers as soon as a lost link is back", function()
        local recovered = lose_link({ peers = ADDRESSES }, function(runtime, has_link)
            assert.is_true(#unblocked(runtime) >= (has_link and #ADDRESSES or 2))
        end)
        assert.same(ADDRESSES, unblocked(recovered))
    end)

    it("keeps a cluster in use during a loss of the link, and returns from the standby", function()
        local shares = {
            { name = "blue", weight = 100, peers = { "a:1" } },
            { name = "green", standby = true, peers = { "b:1" } },
        }
        local function serves(cluster)
            return cluster.serving and not cluster.ready[1].blocked
        end
        local recovered = lose_link({ peers = { "a:1", "b:1" }, clusters = { shares = shares } }, function(runtime)
            assert.is_true(serves(runtime.clusters[1]) or serves(runtime.clusters[2]))
        end)
        assert.is_true(serves(recovered.clusters[1]))
        assert.is_false(serves(recovered.clusters[2]))
    end)
end)

describe("the hang detector", function()
    local detector, runtime, silent, probed

    before_each(function()
        local worker = peers_fixture.worker(peers_fixture.proxy())
        runtime = worker:runtime("u", { peers = ADDRESSES })
        silent, probed = {}, {}
        detector = hang_detector.new({
            peers = worker, semaphore = worker.semaphore,
            ngx = {
                thread = { spawn = function(run) run() end },
                worker = { exiting = function() return false end },
                log = function(_, ...) error(table.concat({ ... })) end,
            },
            send = function(address)
                probed[address] = true
                return silent[address] and "timeout" or "responded"
            end,
            later = function(_, run, ...)
                run(false, ...)
                return true
            end,
        })
    end)

    it("ejects nobody while the link is down", function()
        for _, peer in ipairs(runtime.ready) do
            silent[peer.address] = true
            detector:suspect(runtime, peer, reader({}))
        end
        detector:tick()
        assert.same(silent, probed)
        assert.equal(0, #runtime.ejected_peers)
    end)

    it("leaves a paused peer its sessions, and takes it back at its first response", function()
        local paused = runtime.ready[1]
        silent[paused.address] = true
        detector:suspect(runtime, paused, reader({}))
        for _ = 1, 4 do -- Each failed check takes 2 s on the fake clock.
            detector:tick()
            assert.same({ "b:1", "c:1", "d:1" }, unblocked(runtime))
            assert.is_true(resumable(paused))
        end
        silent[paused.address] = nil
        detector:tick()
        assert.same(ADDRESSES, unblocked(runtime))
    end)
end)

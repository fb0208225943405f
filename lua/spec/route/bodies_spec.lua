local bodies = require "headgate.route.bodies"
local shared_counters = require "headgate.shared.counters"
local peers_fixture = require "spec.support.peers_fixture"

local MIB = 1024 * 1024

describe("bodies", function()
    local place, free, own

    before_each(function()
        place, free = 0, 1000 * MIB
        local clock = peers_fixture.clock()
        local shared = assert(shared_counters.open({
            dict = peers_fixture.dict(clock), home = peers_fixture.dict(clock), now = clock.now,
            random = math.random,
        }))
        assert.is_true(shared:claim(1, function() return true end))
        own = bodies.new({
            space = 100 * MIB, most = 0, counters = shared, free = function() return free end,
            place = function() return place end, ends = true, meta = peers_fixture.dict(clock),
            file_limit = function() return 1000 end,
        })
    end)

    --- A request with a body of so many MiB begins.
    local function enter(host, size, most)
        place = place + 1
        return own:enter(host, size < 0 and size or size * MIB, most)
    end

    --- @treturn number the MiB that a response of so many MiB may buffer
    local function respond(namespace, size)
        place = place + 1
        return own:reserve_response(namespace, 20 * MIB, size and size * MIB) / MIB
    end

    it("divides the temporary files among the hosts, and frees them", function()
        local function fill(host)
            local admitted = 0
            while admitted < 1000 and enter(host, 1 / 32) do
                admitted = admitted + 1
            end
            return admitted
        end
        assert.equal(400, fill("a"))
        assert.equal(80, fill("b"))
        for request = 1, place do
            place = request
            own:leave()
        end
        assert.equal(400, fill("b"))
    end)

    it("leaves room for uploads and other namespaces beside buffered responses", function()
        assert.same({ 20, 5, 0 }, { respond("a", 500), respond("a", 500), respond("a", 500) })
        assert.equal(10, respond("b", 10))
        assert.same({ ["responses of namespace a"] = 25 * MIB }, own:usage().users)
        assert.is_true(enter("c.test", 50))
        assert.same({ ["uploads to c.test"] = 50 * MIB }, own:usage().users)
        for ended = 1, place do
            place = ended
            own:leave()
        end
        assert.same({ used = 0, limit = 100 * MIB, users = {} }, own:usage())
        assert.near(0.8, respond("a", nil), 0.1)
    end)

    it("buffers no response on a full disk, and reports it once an upload fails", function()
        free = 0
        assert.equal(0, respond("a", 10))
        assert.is_false(own:disk_is_full())
        assert.is_false(enter("a.test", 1))
        assert.is_true(own:disk_is_full())
        free = 100 * MIB
        assert.is_false(own:disk_is_full())
    end)

    it("gives room until all is taken, and takes it back", function()
        assert.is_true(enter("a", 60))
        assert.is_false(enter("b", 60))
        assert.is_true(enter("b", 0.01))
        own:leave()
        place = 1
        own:leave()
        own:leave()
        assert.is_true(enter("b", 60))
    end)

    it("keeps room for bodies that must be buffered beside those that can be streamed", function()
        assert.is_false(own:fits("a", 51 * MIB))
        assert.is_true(own:fits("a", 50 * MIB))
        assert.is_true(own:enter("a", 50 * MIB))
        assert.equal(50 * MIB, own:usage().used)
        place = place + 1
        assert.is_false(own:fits("a", MIB))
        assert.is_true(enter("a", 20))
        assert.is_true(enter("b", 20))
    end)

    it("leaves room to other hosts", function()
        local got = 0
        while enter("a", 10) do
            got = got + 1
        end
        assert.equal(8, got)
        assert.is_true(enter("b", 10))
    end)

    it("leaves room to other namespaces, however many hosts a namespace has", function()
        --- Begin uploads of 1 MiB to ten hosts of a namespace, and count those that fit.
        local function fill(namespace)
            local route = { backend = namespace .. "/web/80" }
            local admitted = 0
            for i = 1, 200 do
                place = place + 1
                if own:enter(namespace .. i % 10, MIB, nil, nil, route) then
                    admitted = admitted + 1
                end
            end
            return admitted
        end
        assert.equal(90, fill("a"))
        assert.equal(9, fill("b"))
        for request = 1, place do
            place = request
            own:leave()
        end
        assert.equal(90, fill("a"))
    end)

    it("sets little aside for a body of unknown length", function()
        assert.is_true(enter("a", -1))
        assert.equal(MIB, own:usage().used)
        assert.is_true(enter("b", 79))
        assert.is_true(enter("d", 16))
        assert.is_true(enter("e", 3))
        assert.is_false(enter("c", -1, 90 * MIB))
        assert.is_true(enter("c", -1, 1024))
    end)

    it("leaves to nginx what is too large for its path", function()
        assert.is_false(enter("a", 101))
        assert.is_true(enter("a", 101, 50 * MIB))
        own.most = MIB
        assert.is_true(enter("a", 101))
        assert.is_false(own:enter("a", 101 * MIB, nil, "large"))
    end)

    it("leaves the disk to others", function()
        free = 5 * MIB
        assert.is_true(enter("a", 4))
        assert.is_false(enter("a", 6))
    end)

    it("counts nothing where nobody would tell of the end", function()
        own.ends = false
        assert.is_true(enter("a", 79))
        assert.is_true(enter("a", 79))
    end)

    it("reads how much of a disk is free", function()
        local n = bodies.free("/tmp")
        assert.is_true(n > 0 and n < 1e18)
        assert.equal(math.huge, bodies.free("/no/such/folder"))
    end)
end)

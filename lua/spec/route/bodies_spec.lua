local bodies = require "headgate.route.bodies"
local shared_counters = require "headgate.shared.counters"
local peers_fixture = require "spec.support.peers_fixture"

local MIB = 1024 * 1024

-- The disk space for bodies is 100 MiB here.
--
-- The expected numbers follow from these shares:
--   - A host may use 4/5 of the space that other hosts leave free. A namespace may use 9/10 of what other namespaces leave free.
--   - Temporary files get half of the 1000 file descriptors. A host may use 4/5 of the files that other hosts leave free.
--   - All responses together get half of the space, and one namespace gets half of that (25 MiB).
describe("the disk space for bodies", function()
    local request_id, free_disk_bytes, space

    before_each(function()
        request_id = 0
        free_disk_bytes = 1000 * MIB
        local clock = peers_fixture.clock()
        local shared = assert(shared_counters.open({
            dict = peers_fixture.dict(clock), lossless_dict = peers_fixture.dict(clock), now = clock.now,
            random = math.random,
        }))
        assert.is_true(shared:claim(1, function() return true end))
        space = bodies.new({
            total_bytes = 100 * MIB,
            default_max_bytes = 0,
            counters = shared,
            free_disk_bytes = function() return free_disk_bytes end,
            place = function() return request_id end,
            can_release = true,
            meta = peers_fixture.dict(clock),
            file_limit = function() return 1000 end,
        })
    end)

    local UNKNOWN_LENGTH = -1

    local function start_upload(host, size_mib, max_body_bytes)
        request_id = request_id + 1
        if size_mib == UNKNOWN_LENGTH then
            return space:reserve(host, UNKNOWN_LENGTH, max_body_bytes)
        end
        return space:reserve(host, size_mib * MIB, max_body_bytes)
    end

    local function start_response(namespace, size_mib)
        request_id = request_id + 1
        return space:reserve_response(namespace, 20 * MIB, size_mib and size_mib * MIB) / MIB
    end

    local function end_all_requests()
        for id = 1, request_id do
            request_id = id
            space:release()
        end
    end

    it("keeps nothing of a host whose requests have ended", function()
        assert.is_true(start_upload("preview.test", 1))
        end_all_requests()
        assert.same({ {}, {} }, { space.file_count_by_host, space.worker_kib })
    end)

    it("divides the temporary files among the hosts, and frees them", function()
        local function fill(host)
            local admitted = 0
            while admitted < 1000 and start_upload(host, 1 / 32) do -- a body of 32 KiB needs a file, but reserves no space
                admitted = admitted + 1
            end
            return admitted
        end
        assert.equal(400, fill("a")) -- 4/5 of 500 files
        assert.equal(80, fill("b")) -- 4/5 of the remaining 100
        end_all_requests()
        assert.equal(400, fill("b"))
    end)

    it("leaves room for uploads and other namespaces beside buffered responses", function()
        -- Three large responses use up the namespace's 25 MiB.
        assert.same({ 20, 5, 0 }, { start_response("a", 500), start_response("a", 500), start_response("a", 500) })
        assert.equal(10, start_response("b", 10))
        assert.same({ ["responses of namespace a"] = 25 * MIB }, space:usage().users) -- only the largest user is listed
        assert.is_true(start_upload("c.test", 50))
        assert.same({ ["uploads to c.test"] = 50 * MIB }, space:usage().users)
        end_all_requests()
        assert.same({ used = 0, limit = 100 * MIB, users = {} }, space:usage())
        assert.near(0.8, start_response("a", nil), 0.1) -- an unknown length gets 1/32 of the namespace's 25 MiB
    end)

    it("buffers no response on a full disk, and reports it once an upload fails", function()
        free_disk_bytes = 0
        assert.equal(0, start_response("a", 10))
        assert.is_false(space:disk_is_full())
        assert.is_false(start_upload("a.test", 1))
        assert.is_true(space:disk_is_full())
        free_disk_bytes = 100 * MIB
        assert.is_false(space:disk_is_full())
    end)

    it("rejects an upload that does not fit, and accepts it after space is released", function()
        assert.is_true(start_upload("a", 60))
        assert.is_false(start_upload("b", 60))
        assert.is_true(start_upload("b", 0.01))
        space:release()
        request_id = 1 -- switch back to the first upload, and end it
        space:release()
        space:release() -- a second call is harmless
        assert.is_true(start_upload("b", 60))
    end)

    it("gives streamable bodies at most half of the space, and keeps the rest for the others", function()
        assert.is_false(space:reserve_streamable("a", 51 * MIB))
        assert.is_true(space:reserve_streamable("a", 50 * MIB))
        assert.is_true(space:reserve("a", 50 * MIB)) -- the same request, so the space is not reserved twice
        assert.equal(50 * MIB, space:usage().used)
        request_id = request_id + 1
        assert.is_false(space:reserve_streamable("a", MIB))
        assert.is_true(start_upload("a", 20))
        assert.is_true(start_upload("b", 20))
    end)

    it("leaves room to other hosts", function()
        local accepted = 0
        while start_upload("a", 10) do
            accepted = accepted + 1
        end
        assert.equal(8, accepted) -- 4/5 of 100 MiB
        assert.is_true(start_upload("b", 10))
    end)

    it("leaves room to other namespaces, however many hosts a namespace has", function()
        local function fill(namespace)
            local route = { backend = namespace .. "/web/80" }
            local admitted = 0
            for i = 1, 200 do
                request_id = request_id + 1
                local host = namespace .. (i % 10)
                if space:reserve(host, MIB, nil, nil, route) then
                    admitted = admitted + 1
                end
            end
            return admitted
        end
        assert.equal(90, fill("a")) -- 9/10 of 100 MiB
        assert.equal(9, fill("b")) -- 9/10 of the remaining 10 MiB
        end_all_requests()
        assert.equal(90, fill("a"))
    end)

    it("initially reserves at most 1 MiB for a body of unknown length", function()
        assert.is_true(start_upload("a", UNKNOWN_LENGTH))
        assert.equal(MIB, space:usage().used)
        -- The hosts b, d and e each take 4/5 of what is left. That leaves 1 MiB, of which host c may use only 4/5.
        assert.is_true(start_upload("b", 79))
        assert.is_true(start_upload("d", 16))
        assert.is_true(start_upload("e", 3))
        assert.is_false(start_upload("c", UNKNOWN_LENGTH, 90 * MIB))
        assert.is_true(start_upload("c", UNKNOWN_LENGTH, 1024)) -- the route's size limit of 1 KiB bounds the body
    end)

    it("passes a body that exceeds its route's size limit, so that nginx rejects it", function()
        assert.is_false(start_upload("a", 101)) -- no size limit, and too large for the space
        assert.is_true(start_upload("a", 101, 50 * MIB))
        space.default_max_bytes = MIB
        assert.is_true(start_upload("a", 101))
        -- The default limit does not apply to a route with its own proxy settings (its own "profile"), here named "large".
        assert.is_false(space:reserve("a", 101 * MIB, nil, "large"))
    end)

    it("rejects a body that exceeds the free disk space", function()
        free_disk_bytes = 5 * MIB
        assert.is_true(start_upload("a", 4))
        assert.is_false(start_upload("a", 6))
    end)

    it("reserves nothing if there is no log phase that would release it", function()
        space.can_release = false
        assert.is_true(start_upload("a", 79))
        assert.is_true(start_upload("a", 79))
    end)

    it("reads how much of a disk is free", function()
        local n = bodies.free("/tmp")
        assert.is_true(n > 0 and n < 1e18)
        assert.equal(math.huge, bodies.free("/no/such/folder"))
    end)
end)

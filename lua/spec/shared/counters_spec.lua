local shared_counters = require "headgate.shared.counters"
local peers_fixture = require "spec.support.peers_fixture"

local function always_alive() return true end

-- The counters live in shared memory. Each worker claims a slot, and writes only its own part of a counter, so no lock is needed.
--   - find(key) returns the index of the key's counter.
--   - set(counter, n) writes this worker's part, and sum(counter) adds the parts of all workers.
--   - claim(pid, alive) takes a slot, and reap(pid, alive) clears the slots of dead workers. `pid` is the caller's own PID,
--     and the function `alive` says whether a given PID is running.
describe("shared counters", function()
    -- `dict` maps keys to counters ("cell/<key>" = index). `lossless_dict` records which PID holds each slot ("slot/<n>" = PID).
    local clock, dict, lossless_dict

    before_each(function()
        clock = peers_fixture.clock()
        dict, lossless_dict = peers_fixture.dict(clock), peers_fixture.dict(clock)
    end)

    local function open_counters()
        return assert(shared_counters.open({
            dict = dict, lossless_dict = lossless_dict, now = clock.now, random = function() return 1 end,
        }))
    end

    local function start_worker(pid, alive)
        local c = open_counters()
        assert.is_true(c:claim(pid, alive or always_alive))
        return c
    end

    it("add up the parts of all workers", function()
        local a, b = start_worker(1), start_worker(2)
        local counter = a:find("x")
        assert.equal(counter, b:find("x"))
        assert.not_equal(counter, b:find("y"))
        a:set(counter, 3)
        b:set(counter, 4)
        assert.equal(7, a:sum(counter))
        a:set(counter, 1)
        assert.equal(5, b:sum(counter))
        assert.equal(0, b:sum(b:find("y")))
    end)

    it("count a worker that has started at the same moment", function()
        -- Simulate a race. The second worker gets slot 1, because slot 0 looks taken. It raises head[1], the header field with the number
        -- of used slots, and that write is then lost. When the first worker claims slot 0, it must repair the number.
        local first, second = open_counters(), open_counters()
        lossless_dict:safe_set("slot/0", 1)
        assert.is_true(second:claim(2, always_alive))
        second.head[1] = 0
        lossless_dict:delete("slot/0")
        assert.is_true(first:claim(1, always_alive))

        local counter = second:find("x")
        second:set(counter, 4)
        assert.equal(4, first:sum(counter))
    end)

    it("lose only the part of a worker that died", function()
        local a, b = start_worker(1), start_worker(2)
        local counter = a:find("x")
        a:set(counter, 3)
        b:set(counter, 4)
        -- Worker 1 was killed, and worker 3 takes over its slot.
        local c = start_worker(3, function(pid) return pid ~= 1 end)
        assert.equal(4, c:sum(counter))
        assert.equal(a.slot, c.slot)
        c:set(counter, 1)
        assert.equal(5, b:sum(counter))
    end)

    it("are cleared when the pid of a dead worker is reused", function()
        local a = start_worker(1)
        local counter = a:find("x")
        a:set(counter, 3)
        assert.equal(0, start_worker(1):sum(counter)) -- a new worker starts with the same PID
    end)

    it("are cleared only once if several workers notice the same death", function()
        local a, b, c = start_worker(1), start_worker(2), start_worker(3)
        local counter = a:find("x")
        a:set(counter, 3)
        -- Worker 1 dies, and both other workers notice it.
        local function alive(pid) return pid ~= 1 end
        b:reap(2, alive)
        c:reap(3, alive)
        assert.equal(0, b:sum(counter))
        -- Worker 4 takes over the free slot. A further reap must not clear that slot again.
        local d = start_worker(4, alive)
        d:set(counter, 2)
        c:reap(3, alive)
        assert.equal(2, b:sum(counter))
    end)

    it("have 2,304 slots (9 x 256); a further worker counts locally until one is free", function()
        local first = start_worker(1)
        local counter = first:find("x")
        -- The first worker has slot 0. Fill all others except the last, which worker 2304 then takes.
        for slot = 1, 2302 do
            lossless_dict:safe_set("slot/" .. slot, slot + 1)
        end
        start_worker(2304):set(counter, 2)
        assert.equal(2, first:sum(counter))
        local late = open_counters()
        assert.is_false(late:claim(2305, always_alive))
        assert.is_nil(late:find("new")) -- a worker without a slot cannot create a counter
        late:set(counter, 5)
        assert.equal(7, late:sum(counter)) -- the shared 2, plus its local 5
        -- Worker 2304 dies. The late worker gets its slot, and publishes its own part.
        first:reap(1, function(pid) return pid ~= 2304 end)
        assert.is_true(late:ensure_slot())
        assert.equal(5, first:sum(counter))
    end)

    it("keep the layout that workers of release 0.3 use", function()
        local ffi = require "ffi"
        local counters = start_worker(1)
        counters:find("first") -- takes index 0, so that the counter under test has an offset
        local counter = counters:find("x")
        counters:set(counter, 3)
        -- This key holds the address of the shared memory.
        local page = ffi.cast("int32_t *", ffi.cast("intptr_t", lossless_dict:get("page/2/256/32768")))
        -- The memory holds a 16-word header, one word for each of the 32,768 counters, and then 256 parts per counter.
        local parts = page + 16 + 32768 + counter * 256
        assert.equal(3, parts[0])
        -- Simulate an old worker, which writes directly into slot 255, the last one that it knows. Then start a new worker. The slots up to
        -- 299 are taken, so it gets slot 300, which is outside the old layout.
        for slot = 1, 299 do
            lossless_dict:safe_set("slot/" .. slot, slot + 1)
        end
        parts[255] = 4
        start_worker(301):set(counter, 10)
        assert.equal(256, page[1]) -- this header field tells an old worker how many parts to read
        assert.equal(3 + 4 + 10, counters:sum(counter))
    end)

    it("stay assigned to a key until it has been unused for 600 seconds", function()
        local a = start_worker(1)
        local counter = a:find("x")
        for _ = 1, 10 do
            clock.at = clock.at + 300
            assert.equal(counter, a:find("x"))
        end
        clock.at = clock.at + 601
        assert.not_equal(counter, a:find("x"))
    end)

    it("are reused after they expire, unless their value is not zero", function()
        local a = start_worker(1)
        for i = 1, 32768 do -- use up all counters
            assert.is_number(a:find("k" .. i))
        end
        assert.is_nil(a:find("more"))
        assert.equal(0, (a:find("k1"))) -- an existing key still has its counter
        local nonzero_counter = 1
        a:set(nonzero_counter, 5)
        clock.at = clock.at + 700 -- a key expires after 600 s, and its counter becomes reusable 60 s later
        local found = {}
        for i = 1, 40 do
            found[a:find("n" .. i)] = true
        end
        -- The search begins at counter 1, because the fake random() returns 1.
        assert.is_nil(found[nonzero_counter])
        assert.is_true(found[2])
        a:set(nonzero_counter, 0) -- clean up
    end)

    it("assign only one counter to a key that two workers look up at the same time", function()
        local a, b = start_worker(1), start_worker(2)
        -- Simulate a race: just before worker a stores the key, worker b completes its own lookup of that key.
        local original_safe_add = dict.safe_add
        local counter_of_b
        dict.safe_add = function(d, key, ...)
            if key == "cell/x" and not counter_of_b then
                dict.safe_add = original_safe_add
                counter_of_b = b:find("x")
            end
            return original_safe_add(d, key, ...)
        end
        assert.equal(a:find("x"), b:find("x"))
        assert.is_number(counter_of_b)
    end)

    it("cannot be assigned when the dict is full", function()
        local a = start_worker(1)
        dict.full = true
        assert.is_nil(a:find("x"))
    end)
end)

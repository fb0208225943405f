local shared_counters = require "headgate.shared.counters"
local peers_fixture = require "spec.support.peers_fixture"

local function always_alive() return true end

local USED_SLOTS_INDEX = 1

describe("shared counters", function()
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
        -- sum() reads only as many slots as the header says are in use. Two workers that start together can overwrite each other's update
        -- of that number. Here the update of `second` is lost, and `first` must repair the number when it claims its own slot.
        local first, second = open_counters(), open_counters()
        lossless_dict:safe_set("slot/0", 1) -- Slot 0 looks taken, so the second worker gets slot 1.
        assert.is_true(second:claim(2, always_alive))
        second.head[USED_SLOTS_INDEX] = 0 -- This undoes the update.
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

    it("keep the layout that workers of the previous release use", function()
        -- During an upgrade, old and new workers share the memory. The first mapping has 256 slots. It holds a header, then
        -- one word for each counter, and then the 256 parts of each counter. The test plays an old worker by accessing the memory directly.
        local HEADER_WORDS, COUNTER_COUNT, OLD_SLOT_COUNT = 16, 32768, 256
        local ffi = require "ffi"
        local counters = start_worker(1)
        counters:find("first") -- takes index 0, so that the counter under test has an offset
        local counter = counters:find("x")
        counters:set(counter, 3)
        local memory_address = lossless_dict:get("page/2/256/32768")
        local memory = ffi.cast("int32_t *", ffi.cast("intptr_t", memory_address))
        local parts = memory + HEADER_WORDS + COUNTER_COUNT + counter * OLD_SLOT_COUNT -- indexed by slot
        assert.equal(3, parts[0])
        -- Take the slots up to 299, so that the next worker gets slot 300, which is outside the old layout.
        for slot = 1, 299 do
            lossless_dict:safe_set("slot/" .. slot, slot + 1)
        end
        parts[255] = 4 -- the last slot of the first mapping
        start_worker(301):set(counter, 10)
        assert.equal(OLD_SLOT_COUNT, memory[USED_SLOTS_INDEX]) -- With a higher number, an old worker would read the next counter's parts.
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
        -- The search for a reusable counter begins at a random one. The fake random() returns 1, so the search tries counter 1 first, and
        -- then counter 2.
        local nonzero_counter = 1
        a:set(nonzero_counter, 5)
        clock.at = clock.at + 700 -- a key expires after 600 s, and its counter becomes reusable 60 s later
        local found = {}
        for i = 1, 40 do
            found[a:find("n" .. i)] = true
        end

        assert.is_nil(found[nonzero_counter])
        assert.is_true(found[2])
        a:set(nonzero_counter, 0)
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

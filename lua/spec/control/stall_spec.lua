local stall = require "headgate.control.stall"

describe("the measurement of event loop stalls", function()
    it("distinguishes a busy worker from a worker that waits for a CPU", function()
        -- measure() sleeps for 1 ms repeatedly. Each entry has the wall time and the CPU time that pass during one such sleep ("turn").
        local turns = {
            { wall_ms = 1, cpu_ms = 0.1 },
            { wall_ms = 31, cpu_ms = 30 }, -- the worker is busy
            { wall_ms = 51, cpu_ms = 0.1 }, -- the worker waits for a CPU, and wakes up 50 ms late
            { wall_ms = 1, cpu_ms = 0.1 },
            { wall_ms = 16, cpu_ms = 0 },
        }
        local duration_ms = 100 -- the sum of the wall times
        local wall, cpu = 1000, 50 -- arbitrary start values
        local fake_clocks = { wall = function() return wall end, cpu = function() return cpu end }
        local turn = 0
        local function fake_sleep(seconds)
            assert.equal(0.001, seconds)
            turn = turn + 1
            wall, cpu = wall + turns[turn].wall_ms, cpu + turns[turn].cpu_ms
        end

        local result = stall.measure(duration_ms, fake_sleep, fake_clocks)
        assert.equal(5, result.turns)
        assert.equal(50, result.maxLateMs)
        assert.near(30, result.maxCpuMs, 0.001)
        assert.equal(1, result.over20) -- the number of turns with more than 20 ms of CPU time
    end)

    it("reads the clocks of the system", function()
        local clocks = stall.CLOCKS
        local wall, cpu = clocks.wall(), clocks.cpu()
        -- Use up 5 ms of CPU time. The wall clock must advance at least as much, with a tolerance of 1 ms.
        local sum = 0
        repeat
            for i = 1, 100000 do sum = sum + i end
        until clocks.cpu() - cpu > 5
        assert.is_true(clocks.wall() - wall >= 4, sum)
    end)
end)

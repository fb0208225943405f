local stall = require "headgate.control.stall"

describe("the measurement of event loop stalls", function()
    it("distinguishes a busy worker from a worker that waits for a CPU", function()
        -- measure() sleeps for 1 ms repeatedly. Each pair is the wall time and the CPU time in ms that pass during one such sleep
        -- ("turn").
        local turns = { { 1, 0.1 }, { 31, 30 }, { 51, 0.1 }, { 1, 0.1 }, { 16, 0 } }
        local wall, cpu, n = 1000, 50, 0
        local result = stall.measure(100, function(seconds)
            assert.equal(0.001, seconds)
            n = n + 1
            wall, cpu = wall + turns[n][1], cpu + turns[n][2]
        end, { wall = function() return wall end, cpu = function() return cpu end })
        assert.equal(5, result.turns)
        assert.equal(50, result.maxLateMs)
        assert.near(30, result.maxCpuMs, 0.001)
        assert.equal(1, result.over20) -- the number of turns with more than 20 ms of CPU time
    end)

    it("reads the clocks of the system", function()
        local clocks = stall.CLOCKS
        local wall, cpu = clocks.wall(), clocks.cpu()
        local sum = 0
        repeat
            for i = 1, 100000 do sum = sum + i end
        until clocks.cpu() - cpu > 5
        assert.is_true(clocks.wall() - wall >= 4, sum)
    end)
end)

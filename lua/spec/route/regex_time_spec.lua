local regex_time = require "headgate.route.regex_time"

describe("regex_time", function()
    local world, re

    before_each(function()
        world = { place = 1, wall = 0, cpu = 0, run = 0, compile = 0, wait = 0, compiled = {} }
        local function run(subject, pattern)
            local ms = (subject == "" and 0 or world.run)
                + (world.compiled[pattern] and 0 or world.compile)
            world.compiled[pattern] = true
            world.cpu, world.wall = world.cpu + ms, world.wall + ms + world.wait
        end
        re = regex_time.new({
            re = { find = run, match = run }, place = function() return world.place end,
            clocks = {
                wall = function() return world.wall end, cpu = function() return world.cpu end,
            },
        })
    end)

    --- How many of 1,000 different patterns run before the first error?
    local function runs()
        for i = 1, 1000 do
            if select(3, re.find("/path", "p" .. i, "jo")) then
                return i - 1
            end
        end
        return 1000
    end

    it("stops a request whose runs take too long together", function()
        world.run = 5
        assert.equal(5, runs())
        local groups, err = re.match("/path", "p", "jo")
        assert.is_nil(groups)
        assert.matches("more than 20 ms", err)
    end)

    it("does not count compiling", function()
        world.run, world.compile = 0.01, 3
        assert.equal(1000, runs())
    end)

    it("does not count the time without a core", function()
        world.run, world.wait = 0.01, 50
        assert.equal(1000, runs())
    end)

    it("gives each request its own time", function()
        world.run = 5
        runs()
        world.place = 2
        assert.equal(5, runs())
        assert.equal(5, re.timed(runs)())
    end)
end)

local pcre = require "headgate.ffi.pcre"
local regex_time = require "headgate.route.regex_time"

describe("regex_time", function()
    local MATCH_LIMIT, LONG = -8, ("a"):rep(257)
    local world, re

    local function spend(ms)
        world.cpu, world.wall = world.cpu + ms, world.wall + ms + world.wait
    end

    -- An unwatched run takes world.run ms, and a watched one world.callouts times 0.25 ms.
    local function library(go_on)
        return {
            compile = function(pattern, options)
                spend(world.compile)
                return { pattern = pattern, options = options }
            end,
            run = function(regex)
                spend(world.run)
                world.ran = regex
                return world.result
            end,
            watch = function(regex)
                world.watched = regex
                for _ = 1, world.callouts do
                    spend(0.25)
                    if not go_on() then
                        return pcre.STOPPED
                    end
                end
                return world.watch_result or 1
            end,
        }
    end

    before_each(function()
        world = {
            place = 1, wall = 0, cpu = 0, run = 0, compile = 0, wait = 0, callouts = 1,
            result = pcre.NO_MATCH,
        }
        re = regex_time.new({
            pcre = library, data = tostring, place = function() return world.place end,
            clocks = {
                wall = function() return world.wall end, cpu = function() return world.cpu end,
            },
        })
    end)

    --- How many of 1,000 different patterns run before the first error?
    local function runs()
        for i = 1, 1000 do
            if select(2, re.run("/path", "p" .. i, "jo")) then
                return i - 1
            end
        end
        return 1000
    end

    it("stops a request whose runs take too long together", function()
        world.run = 3
        assert.equal(5, runs())
        local regex, err = re.run("/path", "p", "jo")
        assert.is_nil(regex)
        assert.matches("more than 10 ms", err)
    end)

    it("stops a single run, and reports that as an error", function()
        world.callouts = 4000
        local regex, err = re.run(LONG, "p", "jo")
        assert.is_nil(regex)
        assert.matches("more than 10 ms", err)
        assert.equal(11, world.cpu)
        assert.is_nil(world.ran)
    end)

    it("watches a run that needs more than its few steps", function()
        world.result = MATCH_LIMIT
        local regex, count = re.run("/path", "a*b", "ajo")
        assert.equal(1, count)
        assert.equal("(*LIMIT_MATCH=2912)a*b", world.ran.pattern)
        assert.equal("(*LIMIT_RECURSION=4000)(?C)(?C)a*b", regex.pattern)
    end)

    it("says in words that a watched run has used up its steps", function()
        for _, result in ipairs({ MATCH_LIMIT, -47 }) do
            world.watch_result = result
            local regex, err = re.run(LONG, "p", "jo")
            assert.is_nil(regex)
            assert.matches("too many steps", err)
        end
    end)

    it("divides the steps among the starting points", function()
        re.run("/path", "a*b", "jo")
        assert.equal("(*LIMIT_MATCH=11)a*b", world.ran.pattern)
    end)

    it("watches each item of a pattern that it cannot read", function()
        re.run("/path", "(a*)(?1)", "jo")
        assert.is_nil(world.ran)
        assert.equal("joC", world.watched.options)
    end)

    it("does not count compiling", function()
        world.run, world.compile = 0.005, 3
        assert.equal(1000, runs())
    end)

    it("does not count the time without a core", function()
        world.run, world.wait, world.callouts = 0.005, 50, 4
        assert.equal(1000, runs())
        assert.is_table((re.run(LONG, "p", "jo")))
    end)

    it("gives each request its own time", function()
        world.run = 3
        runs()
        world.place = 2
        assert.equal(5, runs())
        assert.equal(5, re.timed(runs)())
    end)
end)

local DROPPED_KEY = require("headgate.telemetry.series_store").DROPPED_KEY
local filter_counters = require "headgate.telemetry.filter_counters"
local fixture = require "spec.support.fixture"

describe("the counters of filters", function()
    local NAME, FAMILY = "refusals_total", "headgate_proxy_refusals_total"

    it("list each series that has been incremented once, with escaped labels", function()
        local dict = fixture.dict()
        filter_counters.new(dict, NAME, "unused", "") -- never incremented, so it is not listed
        filter_counters.new(dict, NAME, 'a"\n', "x")()
        filter_counters.new(dict, NAME, 'a"\n', "x")()
        filter_counters.new(dict, NAME, "b", "y")()
        assert.same({
            FAMILY .. '{upstream="a\\"\\n",reason="x"} 2\n',
            FAMILY .. '{upstream="b",reason="y"} 1\n',
        }, filter_counters.lines(dict, FAMILY))
    end)

    it("count an increment as dropped if the dict is full", function()
        local dict = fixture.dict(110) -- 110 bytes are too few to register a series
        dict:safe_set(DROPPED_KEY, 0) -- this key counts the increments that could not be stored
        filter_counters.new(dict, NAME, "a", "b")()
        assert.same({ {}, 1 }, { filter_counters.lines(dict, FAMILY), dict:get(DROPPED_KEY) })
    end)
end)

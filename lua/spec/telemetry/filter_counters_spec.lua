local filter_counters = require "headgate.telemetry.filter_counters"
local fixture = require "spec.support.fixture"

describe("the counters of filters", function()
    local NAME, FAMILY = "refusals_total", "headgate_proxy_refusals_total"

    it("list each series once, from its first count, with escaped labels", function()
        local dict = fixture.dict()
        filter_counters.new(dict, NAME, "unused", "")
        filter_counters.new(dict, NAME, 'a"\n', "x")()
        filter_counters.new(dict, NAME, 'a"\n', "x")()
        filter_counters.new(dict, NAME, "b", "y")()
        assert.same({
            FAMILY .. '{upstream="a\\"\\n",reason="x"} 2\n',
            FAMILY .. '{upstream="b",reason="y"} 1\n',
        }, filter_counters.lines(dict, FAMILY))
    end)

    it("count what a full dict drops", function()
        local dict = fixture.dict(110)
        dict:safe_set("dropped", 0)
        filter_counters.new(dict, NAME, "a", "b")()
        assert.same({ {}, 1 }, { filter_counters.lines(dict, FAMILY), dict:get("dropped") })
    end)
end)

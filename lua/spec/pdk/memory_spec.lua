local memory = require "headgate.pdk.memory"

describe("the memory of a worker", function()
    local now, recent
    before_each(function()
        now, recent = 0, memory.new(function() return now end)
    end)

    it("holds a value until its time ends", function()
        recent:set("a", 1, "value", 2, 0)
        now = 1.999
        assert.equal("value", recent:get("a", 1))
        now = 2
        assert.is_nil(recent:get("a", 1))
    end)

    it("holds nothing beyond a push, not even the result of a check that has waited", function()
        recent:set("a", 1, "old", 9, 0)
        assert.is_nil(recent:get("a", 2))
        recent:set("b", 2, "new", 9, 0)
        assert.is_nil(recent:get("a", 2))
        recent:set("c", 1, "late", 9, 0)
        assert.is_nil(recent:get("c", 2))
    end)

    it("is bounded by number and size", function()
        for bytes, most in pairs({ [0] = 4096, [16384] = 63 }) do
            for i = 1, most + 1 do
                assert(i == 1 or recent:get("1", bytes))
                recent:set(tostring(i), bytes, true, 9, bytes)
            end
            assert.is_nil(recent:get("1", bytes))
        end
    end)
end)

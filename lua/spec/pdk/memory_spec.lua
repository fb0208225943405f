local memory = require "headgate.pdk.memory"

-- The calls are set(key, configuration version, value, TTL in seconds, size in bytes) and get(key, configuration version).
describe("the per-worker cache of check results", function()
    local now, cache
    before_each(function()
        now, cache = 0, memory.new(function() return now end)
    end)

    it("holds a value until it expires", function()
        cache:set("a", 1, "value", 2, 0)
        now = 1.999
        assert.equal("value", cache:get("a", 1))
        now = 2
        assert.is_nil(cache:get("a", 1))
    end)

    it("returns no value from an older configuration version, even if it was stored late", function()
        cache:set("a", 1, "old", 9, 0)
        assert.is_nil(cache:get("a", 2))
        cache:set("b", 2, "new", 9, 0)
        assert.is_nil(cache:get("a", 2))
        cache:set("c", 1, "late", 9, 0)
        assert.is_nil(cache:get("c", 2))
    end)

    it("is bounded by number and size", function()
        -- One entry too many clears the cache. The size also serves as the version, so that each case starts with an empty cache.
        for bytes, max_entries in pairs({ [0] = 4096, [16384] = 63 }) do
            for i = 1, max_entries + 1 do
                assert(i == 1 or cache:get("1", bytes))
                cache:set(tostring(i), bytes, true, 9, bytes)
            end
            assert.is_nil(cache:get("1", bytes))
        end
    end)
end)

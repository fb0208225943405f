local regex_cache = require "headgate.route.regex_cache"

describe("regex_cache", function()
    -- get(pattern, options) returns a cached regex. live_entries has weak keys, so after a GC it shows the entries that the cache
    -- still holds.
    local now, compile_count, live_entries, get

    before_each(function()
        now, compile_count, live_entries = 0, 0, setmetatable({}, { __mode = "k" })
        get = regex_cache.new(function()
            local entry = {}
            compile_count, live_entries[entry] = compile_count + 1, true
            return entry
        end, function() return now end)
    end)

    it("evicts nothing as long as no new pattern is added", function()
        local first = get("a", "i")
        assert.are_not.equal(first, get("a", ""))
        now = 1e9
        assert.equal(first, get("a", "i"))
    end)

    it("drops the patterns of deleted routes, and keeps those in use", function()
        for i = 1, 5000 do
            now = now + 1000
            get("lasting", "")
            get("passing " .. i, "")
        end
        assert.equal(5001, compile_count)
        collectgarbage()
        local count = 0
        for _ in pairs(live_entries) do
            count = count + 1
        end
        assert.is_true(count < 200, count)
    end)
end)

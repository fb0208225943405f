local regex_cache = require "headgate.route.regex_cache"

describe("regex_cache", function()
    local now, made, alive, get

    before_each(function()
        now, made, alive = 0, 0, setmetatable({}, { __mode = "k" })
        get = regex_cache.new(function()
            local entry = {}
            made, alive[entry] = made + 1, true
            return entry
        end, function() return now end)
    end)

    it("keeps everything while nothing is new", function()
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
        assert.equal(5001, made)
        collectgarbage()
        local count = 0
        for _ in pairs(alive) do
            count = count + 1
        end
        assert.is_true(count < 200, count)
    end)
end)

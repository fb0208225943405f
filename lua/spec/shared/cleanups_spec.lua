local cleanups = require "headgate.shared.cleanups"

describe("a cleanup", function()
    it("runs once, when it is called or when its own request ends", function()
        local request = "first"
        local freed = {}
        local all = cleanups.new(function() return request end)
        local function hold(name)
            return all.defer(function() table.insert(freed, name) end)
        end

        local free_lock = hold("lock")
        hold("place in the queue")
        free_lock()
        free_lock()
        request = "second"
        all.finish()
        assert.same({ "lock" }, freed)

        request = "first"
        all.finish()
        all.finish()
        assert.same({ "lock", "place in the queue" }, freed)
        assert.equal(0, all.pending)
    end)
end)

local crashes = require "headgate.control.crashes"
local fixture = require "spec.support.fixture"

-- register(meta, worker ID, load number, time) simulates the start of a worker, and returns its clean-shutdown function.
-- The load number increases with each reload. read(meta, time) returns the number of crashes and the milliseconds since the last one.
describe("crashes of workers", function()
    local meta

    before_each(function() meta = fixture.dict() end)

    it("are counted when nginx replaces a worker", function()
        crashes.register(meta, 0, 1, 100)
        crashes.register(meta, 1, 1, 100)
        assert.is_nil(crashes.read(meta, 100))
        crashes.register(meta, 1, 1, 110)
        crashes.register(meta, 1, 1, 120)
        assert.same({ 2, 3000 }, { crashes.read(meta, 123) })
    end)

    it("do not include a reload, but are still counted after it", function()
        local old_worker_leaves = crashes.register(meta, 0, 1, 100)
        crashes.register(meta, 0, 2, 110)
        old_worker_leaves()
        assert.is_nil(crashes.read(meta, 110))
        crashes.register(meta, 0, 2, 120)
        assert.equal(1, (crashes.read(meta, 120)))
    end)

    it("do not include a worker that is restarted after an orderly shutdown", function()
        crashes.register(meta, 0, 1, 100)()
        crashes.register(meta, 0, 1, 110)
        assert.is_nil(crashes.read(meta, 110))
    end)
end)

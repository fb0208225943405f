local ffi = require "ffi"

local fixture = require "spec.support.fixture"
local span = require "headgate.ffi.span"

describe("a pointer from a fixture", function()
    local BYTES = 200

    -- Free all that nothing refers to, and overwrite it with objects of the same size.
    local function reuse_freed_memory()
        collectgarbage()
        local objects = {}
        for i = 1, 5000 do
            objects[#objects + 1] = ("%05d"):format(i):rep(BYTES / 5)
            objects[#objects + 1] = ffi.new("unsigned char[?]", BYTES + 1, 63)
        end
    end

    it("outlives the caller's string", function()
        local text = fixture.text(("a"):rep(BYTES))
        reuse_freed_memory()
        local bytes = tostring(text)
        assert.equal(("a"):rep(BYTES), bytes)
    end)

    it("outlives the reader that returned it", function()
        local text = fixture.reader({ uri = ("b"):rep(BYTES) })("uri", span.of)
        reuse_freed_memory()
        local bytes = tostring(text)
        assert.equal(("b"):rep(BYTES), bytes)
    end)
end)

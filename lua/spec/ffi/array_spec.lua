local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

-- The array is unused until round 1000, so the JIT compiler may optimize its allocation away. The last round leaves the compiled
-- code and needs the array after all. new_array must make sure that it has the right length then.
local function allocate(round)
    local array = new_array("uint8_t[?]", 128)
    if round < 1000 then
        return nil
    end
    return array
end

describe("a new array", function()
    it("keeps its length when it first escapes from JIT-compiled code", function()
        jit.flush() -- the trace must begin in allocate or in this loop
        local last
        for round = 1, 1000 do
            last = allocate(round)
        end
        assert.are.equal(128, ffi.sizeof(last))
    end)
end)

local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local function allocate(round)
    local array = new_array("uint8_t[?]", 128)
    if round < 1000 then
        return nil
    end
    return array
end

describe("a new array", function()
    it("has its length when compiled code needs it for the first time", function()
        jit.flush() -- the trace must begin in allocate or in this loop
        local last
        for round = 1, 1000 do
            last = allocate(round)
        end
        assert.are.equal(128, ffi.sizeof(last))
    end)
end)

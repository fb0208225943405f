-- Reproduces a LuaJIT bug on x86-64: a compiled comparison gives the wrong result when no register is free.
-- compiler.configure() works around it by disabling operand fusion.
local ffi = require "ffi"

local compiler = require "headgate.init.compiler"

-- A harmless C function with eight arguments (getpid ignores them). Copying the last two to the stack takes extra registers.
ffi.cdef [[int spec_call(int, int, int, int, int, int, int, int) asm("getpid");]]
local C = ffi.C

-- Return whether value < bounds[at]. The arrays `from` and `to`, the ten variables and the C call only serve to occupy all registers during
-- that comparison.
local function is_below(from, to, bounds, at, value)
    local a, b, c, d, e = from[0], from[1], from[2], from[3], from[4]
    local f, g, h, i, j = from[5], from[6], from[7], from[8], from[9]
    to[10] = 1
    if bounds[at] <= value then
        return false
    end
    to[0], to[1], to[2], to[3], to[4] = a, b, c, d, e
    to[5], to[6], to[7], to[8], to[9] = f, g, h, i, j
    C.spec_call(1, 2, 3, 4, 5, 6, 0, 0)
    return true
end

describe("the compiler", function()
    it("compares numbers correctly when registers are scarce", function()
        compiler.configure()
        local from, to = ffi.new("int[10]"), ffi.new("int[11]")
        local wrong_results = 0
        local function compare_repeatedly()
            for _ = 1, 300 do -- often enough for LuaJIT to compile is_below
                if not is_below(from, to, { 10, 20 }, 2, 15) then -- 15 is below bounds[2]
                    wrong_results = wrong_results + 1
                end
            end
        end
        jit.off(compare_repeatedly) -- the trace must begin in is_below
        compare_repeatedly()
        assert.are.equal(0, wrong_results)
    end)
end)

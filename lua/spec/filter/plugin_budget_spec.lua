local budget = require "headgate.filter.plugins.budget"
local ffi = require "ffi"

ffi.cdef('int budget_spec_usleep(unsigned microseconds) __asm__("usleep");')

describe("the budget of a plugin", function()
    it("does not count a pause of the worker", function()
        -- The loops are long enough for the budget to read its clock before and after the pause.
        local plugin = assert(loadstring([[
            local pause, steps = ..., 0
            for _ = 1, 5000 do steps = steps + 1 end
            pause()
            for _ = 1, 5000 do steps = steps + 1 end
            return steps
        ]], budget.PLUGIN_CHUNK_PREFIX .. "plugin"))
        jit.off(plugin) -- Compiled loops call no debug hook.
        local function pause_beyond_limit() ffi.C.budget_spec_usleep(150000) end
        assert.same({ true, 10000 }, { budget.run(false, plugin, pause_beyond_limit) })
    end)
end)

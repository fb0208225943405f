--- Counts what a piece of Lua costs, so that a spec can bound it: instructions of the interpreter
-- are the same on every machine, however busy it is. A call into C counts as one.
local _M = {}

local STEP = 1000

--- Run a function and count its instructions, to within a thousand.
-- @tparam function f gets a function that it calls where it would let others run
-- @treturn number of all instructions
-- @treturn number of those between two pauses, at most
function _M.count(f)
    local all, turn, longest = 0, 0, 0
    jit.off()
    jit.flush() -- what is compiled already would run on uncounted
    debug.sethook(function()
        all, turn = all + STEP, turn + STEP
        longest = math.max(longest, turn)
    end, "", STEP)
    local ok, err = pcall(f, function() turn = 0 end)
    debug.sethook()
    jit.on()
    if not ok then
        error(err, 0)
    end
    return all, longest
end

return _M

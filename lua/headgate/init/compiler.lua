--- Sets the options of LuaJIT's compiler.
local opt = require "jit.opt"

local _M = {}

function _M.configure()
    -- One trace covers a whole phase. The default limits cut it off in some workers.
    opt.start("maxrecord=16000", "maxirconst=2000", "maxsnap=2000")
    -- On x86-64, a comparison of numbers that reads its operand from memory can give the wrong
    -- result: when registers are scarce, LuaJIT clears one with XOR before the jump, which changes
    -- the flags. Allow-lists are searched with such comparisons. Without fusion, the operand is
    -- loaded first.
    opt.start("-fuse")
end

return _M

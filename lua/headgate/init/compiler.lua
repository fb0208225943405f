--- Sets the options of LuaJIT's compiler.
local opt = require "jit.opt"

local _M = {}

function _M.configure()
    -- Raise the limits so that one JIT trace can cover a whole nginx phase. With the defaults, some workers abort that trace.
    opt.start("maxrecord=16000", "maxirconst=2000", "maxsnap=2000")
    -- "-fuse" disables operand fusion, to work around a LuaJIT bug on x86-64. A number comparison that reads its operand from memory can
    -- give the wrong result: when registers are scarce, LuaJIT clears a register with XOR before the jump, which overwrites the CPU flags.
    -- IP allow-lists are searched with such comparisons. Without fusion, the operand is loaded into a register first.
    opt.start("-fuse")
end

return _M

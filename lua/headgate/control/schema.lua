--- The number of the shape of pushed state (docs/internals/interfaces.md). Any other is refused.
local _M = { NUMBER = 1 }

return _M

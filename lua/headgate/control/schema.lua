--- The format version of the configuration that the daemon sends to nginx (docs/internals/interfaces.md). Other versions are rejected.
local _M = { NUMBER = 1 }

return _M

--- Gives filters access to ffi/array.lua, because they may only require modules in pdk/.
-- That module allocates variable-length C arrays, which a plain ffi.new cannot do safely.
return require "headgate.ffi.array"

--- Allocates a C array of variable length, which a plain ffi.new cannot do safely.
return require "headgate.ffi.array"

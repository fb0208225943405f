--- Allocates C arrays. Use this in place of ffi.new with a type of variable length.
--
-- LuaJIT's compiler leaves out the allocation of a short array that the compiled path does not use.
-- When a later call takes another path, LuaJIT allocates the array after all, but has lost its
-- length. The first write then corrupts the heap, and the worker crashes at some later time.
local ffi = require "ffi"

pcall(ffi.cdef, [[size_t headgate_strnlen(const void *text, size_t limit) __asm__("strnlen");]])

--- Return an array that is filled with zeros, for example new_array("uint8_t[?]", 16).
return function(array_type, length)
    local array = ffi.new(array_type, length)
    -- This reads nothing, but the compiler must allocate whatever is passed to a C function.
    ffi.C.headgate_strnlen(array, 0)
    return array
end

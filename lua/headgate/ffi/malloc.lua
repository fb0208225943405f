--- The C library's heap, in which nginx and OpenSSL keep the buffers of connections.
local ffi = require "ffi"

local _M = {}

pcall(ffi.cdef, "int malloc_trim(size_t keep_bytes);")

local is_glibc, malloc_trim = pcall(function() return ffi.C.malloc_trim end)

--- Return the free pages to the kernel. That takes about 2 ms for 20 MiB.
function _M.trim()
    if is_glibc then
        malloc_trim(0)
    end
end

return _M

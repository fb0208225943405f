--- Maps memory that all nginx workers share. The address is stored in a shared dict, so the workers of later reloads use the same memory.
local ffi = require "ffi"

local C, cast = ffi.C, ffi.cast

local _M = {}

pcall(ffi.cdef, [[
void *mmap(void *addr, size_t length, int prot, int flags, int fd, long offset);
]])

-- Flags for mmap, from Linux's sys/mman.h.
local PROT_READ_WRITE = 3
local MAP_SHARED_ANONYMOUS_NORESERVE = 0x4021

--- Call this in nginx's master process, before it forks. New memory is zero, and takes physical pages only once it is used.
-- @tparam table lossless_dict a shared dict that never loses entries
-- @tparam string address_key must change with the layout, so that a release with another layout does not misread the memory
-- @return a `char *`, or nil and an error message
function _M.find_or_create(lossless_dict, address_key, bytes)
    local address = lossless_dict:get(address_key)
    if not address then
        local mapping = C.mmap(nil, bytes, PROT_READ_WRITE, MAP_SHARED_ANONYMOUS_NORESERVE, -1, 0)
        address = tonumber(cast("intptr_t", mapping))
        if address == -1 then
            return nil, "mmap of " .. bytes .. " bytes: errno " .. ffi.errno()
        end
        local ok, err = lossless_dict:safe_set(address_key, address)
        if not ok then
            return nil, err
        end
    end
    return cast("char *", cast("intptr_t", address))
end

return _M

--- Removes the files of request bodies that a killed worker has left behind. nginx unlinks a body's file as soon as it has created it,
-- unless Lua reads the body. Such a file keeps its name until the request ends.
local ffi = require "ffi"

local glob = require "headgate.ffi.glob"

local C = ffi.C

pcall(ffi.cdef, [[
int headgate_orphan_open(const char *path, int flags) __asm__("open");
int headgate_orphan_fcntl(int fd, int command, long argument) __asm__("fcntl");
int headgate_orphan_close(int fd) __asm__("close");
]])

-- Constants from Linux's fcntl.h.
local O_RDONLY, O_NONBLOCK, F_SETLEASE, F_WRLCK = 0, 0x800, 1024, 1

--- The kernel grants a write lease only if no other descriptor has the file open, and nginx keeps one for the whole request.
local function is_orphaned(path)
    local fd = C.headgate_orphan_open(path, O_RDONLY + O_NONBLOCK)
    if fd < 0 then
        return false
    end
    local has_lease = C.headgate_orphan_fcntl(fd, F_SETLEASE, F_WRLCK) == 0
    C.headgate_orphan_close(fd)
    return has_lease
end

--- @tparam function yield lets requests run
return function(folder, yield)
    for _, path in ipairs(glob(folder .. "/[0-9]*")) do
        if is_orphaned(path) then
            os.remove(path)
            yield() -- Freeing a large file takes milliseconds.
        end
    end
end

--- System calls on the file descriptors of this worker. They count the open descriptors, and keep a log pipe with a slow reader from
-- blocking the worker. Each C function is declared under a name of its own, and __asm__ gives its real name, such as "fcntl".
local bit = require "bit"
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
typedef struct { int fd; short events, returned; } headgate_fd_probe;
int headgate_fd_poll(headgate_fd_probe *probes, unsigned long count, int ms) __asm__("poll");
int headgate_fd_control(int fd, int command, long argument) __asm__("fcntl");
int headgate_fd_limit(void) __asm__("getdtablesize");
int headgate_fd_is_terminal(int fd) __asm__("isatty");
int headgate_fd_in_memory(const char *name, unsigned flags) __asm__("memfd_create");
int headgate_fd_replace(int from, int to, int flags) __asm__("dup3");
int headgate_fd_close(int fd) __asm__("close");
intptr_t headgate_fd_write(int fd, const char *data, size_t size) __asm__("write");
]])

-- Constants of Linux.
local F_GETFL, F_SETFL, F_DUPFD_CLOEXEC = 3, 4, 1030
local F_SETPIPE_SZ, F_GETPIPE_SZ, F_GET_SEALS = 1031, 1032, 1034
local O_APPEND, O_NONBLOCK, O_CLOEXEC = 0x400, 0x800, 0x80000
local MFD_CLOEXEC_WITH_SEALING = 3
local POLLNVAL = 0x20
local EAGAIN, EMFILE = 11, 24

local FIRST_AFTER_STDERR = 3
local PROBES_PER_POLL = 1024
local PIPE_BYTES = 1024 * 1024

--- @treturn number|nil a bound for the numbers of open descriptors; nil if /proc is not readable
local function table_size()
    local file, _, errno = io.open("/proc/self/status")
    if not file then
        -- EMFILE means that all descriptors are in use, so the limit itself is the bound.
        return errno == EMFILE and C.headgate_fd_limit() or nil
    end
    local status = file:read("*a") or ""
    local size = tonumber(status:match("FDSize:%s*(%d+)"))
    file:close()
    return size and math.min(size, C.headgate_fd_limit())
end

--- Count the open descriptors with poll, which is much faster than listing /proc/self/fd. It still
-- takes about a millisecond for a thousand sockets.
-- @tparam function|nil yield is called between two polls, so that the worker can serve requests
-- @treturn number|nil the number of open descriptors; nil if they cannot be counted
-- @treturn number the limit of open descriptors
function _M.count(yield)
    local size = table_size() or 0
    if size == 0 then
        return nil
    end
    local probes = new_array("headgate_fd_probe[?]", PROBES_PER_POLL)
    local open = 0
    for first = 0, size - 1, PROBES_PER_POLL do
        if yield and first > 0 then
            yield()
        end
        local count = math.min(size - first, PROBES_PER_POLL)
        for i = 0, count - 1 do
            probes[i].fd = first + i
        end
        if C.headgate_fd_poll(probes, count, 0) < 0 then -- with the timeout 0, poll returns at once
            return nil
        end
        for i = 0, count - 1 do
            -- poll returns POLLNVAL for a number that is not an open descriptor.
            if probes[i].returned ~= POLLNVAL then
                open = open + 1
            end
        end
    end
    return open, C.headgate_fd_limit()
end

--- @treturn number how many descriptors this process may have open
function _M.limit()
    local limit = C.headgate_fd_limit() -- the variable avoids a tail call, which LuaJIT cannot compile
    return limit
end

--- Make writes fail instead of wait. A terminal is left alone, because the user's shell shares it.
function _M.set_nonblocking(fd)
    local flags = C.headgate_fd_control(fd, F_GETFL, 0)
    if flags >= 0 and C.headgate_fd_is_terminal(fd) == 0 then
        C.headgate_fd_control(fd, F_SETFL, bit.bor(flags, O_NONBLOCK))
    end
end

--- @treturn number|nil the bytes written, which is 0 if the reader is behind; nil after an error
function _M.write(fd, text)
    local written = tonumber(C.headgate_fd_write(fd, text, #text))
    if written < 0 then
        return ffi.errno() == EAGAIN and 0 or nil
    end
    return written
end

function _M.close(fd)
    C.headgate_fd_close(fd)
end

--- List the log files of nginx that are pipes. The flag O_APPEND identifies them, because nginx sets it only on logs.
function _M.log_pipes()
    local found = {}
    for fd = FIRST_AFTER_STDERR, (table_size() or 0) - 1 do
        local is_pipe = C.headgate_fd_control(fd, F_GETPIPE_SZ, 0) > 0 -- fails for anything but a pipe
        if is_pipe then
            local flags = C.headgate_fd_control(fd, F_GETFL, 0)
            if bit.band(flags, O_APPEND) ~= 0 then
                found[#found + 1] = fd
            end
        end
    end
    return found
end

--- Replace a pipe with a file in memory, which then receives all that nginx writes to fd.
-- @treturn number|nil a new descriptor of the pipe
-- @treturn number|nil a new descriptor of the file
function _M.divert(fd)
    local pipe = C.headgate_fd_control(fd, F_DUPFD_CLOEXEC, FIRST_AFTER_STDERR)
    local file = C.headgate_fd_in_memory("headgate-log", MFD_CLOEXEC_WITH_SEALING)
    local replaced = false
    if pipe >= 0 and file >= 0 then
        replaced = C.headgate_fd_replace(file, fd, O_CLOEXEC) >= 0
    end
    if not replaced then
        _M.close(pipe)
        _M.close(file)
        return nil
    end
    C.headgate_fd_control(pipe, F_SETPIPE_SZ, PIPE_BYTES) -- on failure, the pipe keeps its smaller default size
    return pipe, file
end

--- Report whether fd still refers to the in-memory file that divert() created. nginx closes that file when it reopens its logs.
function _M.is_diverted(fd)
    -- F_GET_SEALS returns 0 for our in-memory file, which has no seals, and fails for a pipe.
    return C.headgate_fd_control(fd, F_GET_SEALS, 0) == 0
end

--- Undo divert().
function _M.restore(fd, pipe)
    if _M.is_diverted(fd) then
        C.headgate_fd_replace(pipe, fd, O_CLOEXEC)
    end
end

return _M

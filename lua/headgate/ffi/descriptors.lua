--- System calls on the file descriptors of this worker. They serve two purposes: counting the open descriptors, and keeping a log pipe
-- with a slow reader from blocking the worker (see divert).
local bit = require "bit"
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local C = ffi.C

local _M = {}

-- __asm__ binds a private name to each function of libc, so that other modules' declarations cannot clash with ours.
pcall(ffi.cdef, [[
typedef struct { int fd; short events, revents; } headgate_fd_pollfd;
int headgate_fd_poll(headgate_fd_pollfd *pollfds, unsigned long count, int ms) __asm__("poll");
int headgate_fd_fcntl(int fd, int command, long argument) __asm__("fcntl");
int headgate_fd_limit(void) __asm__("getdtablesize");
int headgate_fd_isatty(int fd) __asm__("isatty");
int headgate_fd_memfd_create(const char *name, unsigned flags) __asm__("memfd_create");
int headgate_fd_dup3(int from, int to, int flags) __asm__("dup3");
int headgate_fd_close(int fd) __asm__("close");
char *headgate_fd_realpath(const char *path, char *resolved) __asm__("realpath");
intptr_t headgate_fd_write(int fd, const char *data, size_t size) __asm__("write");
]])

local F_GETFL, F_SETFL, F_DUPFD_CLOEXEC = 3, 4, 1030
local F_SETPIPE_SZ, F_GETPIPE_SZ, F_GET_SEALS = 1031, 1032, 1034
local O_APPEND, O_NONBLOCK, O_CLOEXEC = 0x400, 0x800, 0x80000
local MFD_CLOEXEC, MFD_ALLOW_SEALING = 1, 2
local POLLNVAL = 0x20
local EAGAIN, EMFILE = 11, 24

local FIRST_AFTER_STDERR = 3
local FDS_PER_POLL = 1024
local PATH_MAX = 4096
local PIPE_BYTES = 1024 * 1024

local function fd_table_size()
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

--- Count the open descriptors by asking poll() about every possible descriptor number. That is much faster than listing /proc/self/fd,
-- but still takes about a millisecond for a thousand sockets.
-- The count is nil on failure, and the second result is the limit.
function _M.count(yield)
    local table_size = fd_table_size() or 0
    if table_size == 0 then
        return nil
    end
    local pollfds = new_array("headgate_fd_pollfd[?]", FDS_PER_POLL)
    local open_count = 0
    for first_fd = 0, table_size - 1, FDS_PER_POLL do
        if yield and first_fd > 0 then
            yield()
        end
        local batch_size = math.min(table_size - first_fd, FDS_PER_POLL)
        for i = 0, batch_size - 1 do
            pollfds[i].fd = first_fd + i
        end
        if C.headgate_fd_poll(pollfds, batch_size, 0) < 0 then
            return nil
        end
        for i = 0, batch_size - 1 do
            -- poll returns POLLNVAL for a number that is not an open descriptor.
            if pollfds[i].revents ~= POLLNVAL then
                open_count = open_count + 1
            end
        end
    end
    return open_count, C.headgate_fd_limit()
end

function _M.limit()
    local limit = C.headgate_fd_limit() -- the variable avoids a tail call, which LuaJIT cannot compile
    return limit
end

--- Make writes to fd fail with EAGAIN instead of blocking. A terminal is left alone, because the user's shell shares its flags.
function _M.set_nonblocking(fd)
    local flags = C.headgate_fd_fcntl(fd, F_GETFL, 0)
    if flags >= 0 and C.headgate_fd_isatty(fd) == 0 then
        C.headgate_fd_fcntl(fd, F_SETFL, bit.bor(flags, O_NONBLOCK))
    end
end

--- @treturn number|nil the number of bytes written, which is 0 if the write would block, as on a full pipe; nil after an error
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

--- O_APPEND identifies the logs, because nginx sets it only on them.
function _M.log_pipes()
    local found = {}
    for fd = FIRST_AFTER_STDERR, (fd_table_size() or 0) - 1 do
        local is_pipe = C.headgate_fd_fcntl(fd, F_GETPIPE_SZ, 0) > 0 -- fails for anything but a pipe
        if is_pipe then
            local flags = C.headgate_fd_fcntl(fd, F_GETFL, 0)
            if bit.band(flags, O_APPEND) ~= 0 then
                found[#found + 1] = fd
            end
        end
    end
    return found
end

local function real_path(path)
    local resolved = new_array("char[?]", PATH_MAX)
    return C.headgate_fd_realpath(path, resolved) ~= nil and ffi.string(resolved) or nil
end

--- @treturn number|nil the descriptor through which nginx appends to the file; nil if there is none, or if the file is a pipe
function _M.log_file(path)
    local wanted = real_path(path)
    for fd = FIRST_AFTER_STDERR, (wanted and fd_table_size() or 0) - 1 do
        local flags = C.headgate_fd_fcntl(fd, F_GETFL, 0)
        local is_log = flags >= 0 and bit.band(flags, O_APPEND) ~= 0
        if is_log and C.headgate_fd_fcntl(fd, F_GETPIPE_SZ, 0) < 0 and real_path("/proc/self/fd/" .. fd) == wanted then
            return fd
        end
    end
    return nil
end

--- Redirect a log from its pipe or file to an in-memory file, where a write never blocks. The caller reads the lines from there, and
-- forwards them.
-- @treturn number|nil a new descriptor of the original pipe or file; nil if the log could not be redirected
-- @treturn number|nil a new descriptor of the in-memory file
function _M.divert(fd)
    local pipe = C.headgate_fd_fcntl(fd, F_DUPFD_CLOEXEC, FIRST_AFTER_STDERR)
    local file = C.headgate_fd_memfd_create("headgate-log", MFD_CLOEXEC + MFD_ALLOW_SEALING)
    local replaced = false
    if pipe >= 0 and file >= 0 then
        replaced = C.headgate_fd_dup3(file, fd, O_CLOEXEC) >= 0
    end
    if not replaced then
        _M.close(pipe)
        _M.close(file)
        return nil
    end
    C.headgate_fd_fcntl(pipe, F_SETPIPE_SZ, PIPE_BYTES) -- on failure, the pipe keeps its smaller default size
    return pipe, file
end

--- nginx closes the in-memory file when it reopens its logs.
function _M.is_diverted(fd)
    -- Seals are write restrictions that only in-memory files support. We set none, and use the query only to recognize the file:
    -- F_GET_SEALS returns 0 for a file that was created with MFD_ALLOW_SEALING, and fails for a pipe.
    return C.headgate_fd_fcntl(fd, F_GET_SEALS, 0) == 0
end

function _M.restore(fd, pipe)
    if _M.is_diverted(fd) then
        C.headgate_fd_dup3(pipe, fd, O_CLOEXEC)
    end
end

return _M

--- Gives a socket of this worker to another process (unix(7), SCM_RIGHTS). Nothing here blocks.
local ffi = require "ffi"

local C = ffi.C

local _M = {}

ffi.cdef [[
typedef struct { uint16_t family; char path[108]; } headgate_unix_address;
typedef struct { const char *base; size_t length; } headgate_iovec;
typedef struct { size_t length; int level, type, fd; } headgate_rights;
typedef struct {
    void *name;
    unsigned int name_length;
    headgate_iovec *parts;
    size_t count;
    headgate_rights *control;
    size_t control_length;
    int flags;
} headgate_message;

int socket(int domain, int type, int protocol);
int connect(int fd, const void *address, unsigned int length);
ssize_t sendmsg(int fd, const void *message, int flags);
int close(int fd);
int epoll_ctl(int epfd, int op, int fd, void *event);
char *strerror(int number);
]]

-- Of Linux on amd64 and arm64.
local AF_UNIX, SOCK_SEQPACKET, SOCK_NONBLOCK, MSG_NOSIGNAL = 1, 5, 0x800, 0x4000
local SOL_SOCKET, SCM_RIGHTS, EPOLL_CTL_DEL, ENOENT = 1, 1, 2, 2
-- A worker creates its epoll instance before it has connections.
local DESCRIPTORS = 8192

local part = ffi.new("headgate_iovec")
local rights = ffi.new("headgate_rights",
    ffi.offsetof("headgate_rights", "fd") + ffi.sizeof("int"), SOL_SOCKET, SCM_RIGHTS)
local header = ffi.new("headgate_message", nil, 0, part, 1, rights, ffi.sizeof(rights))
local epoll = 0

--- Remove a socket from the worker's epoll instance. nginx leaves that to close(), which does it
-- only for the last copy of a socket.
function _M.unwatch(fd)
    for candidate = epoll, DESCRIPTORS do
        if C.epoll_ctl(candidate, EPOLL_CTL_DEL, fd, nil) == 0 or ffi.errno() == ENOENT then
            epoll = candidate
            return true
        end
    end
    return false
end

--- Send a socket with a message. The caller must have nginx close the socket, whatever happens.
-- @treturn string|nil what went wrong
function _M.give(path, fd, message)
    if not _M.unwatch(fd) then
        return "nginx does not use epoll"
    end
    local address = ffi.new("headgate_unix_address", AF_UNIX, path)
    part.base, part.length, rights.fd = message, #message, fd
    local link = C.socket(AF_UNIX, SOCK_SEQPACKET + SOCK_NONBLOCK, 0)
    local sent = link >= 0 and C.connect(link, address, ffi.sizeof(address)) == 0
        and C.sendmsg(link, header, MSG_NOSIGNAL) == #message
    local errno = ffi.errno()
    if link >= 0 then
        C.close(link)
    end
    if not sent then
        return "the stream process does not take the connection: " .. ffi.string(C.strerror(errno))
    end
end

return _M

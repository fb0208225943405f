--- Stops reading the HTTP/3 listeners when a worker is told to exit. nginx closes TCP listeners
-- then, but both the old and the new worker keep reading the UDP ones. Each packet reaches only one
-- of them, and the old one drops those of new connections. With a WebSocket, that can last for
-- hours.
local ffi = require "ffi"
local unwatch = require("headgate.listener.descriptor").unwatch

local _M = {}

pcall(ffi.cdef, [[
int getsockopt(int fd, int level, int name, void *value, unsigned int *length);
int getpeername(int fd, void *address, unsigned int *length);
]])
-- Of Linux, on all the architectures that nginx with Lua runs on.
local SOL_SOCKET, SO_TYPE, SO_DOMAIN = 1, 3, 39
local SOCK_DGRAM, AF_INET, AF_INET6 = 2, 2, 10

-- The master opens listeners, and it has few files besides: their descriptors are small.
local DESCRIPTORS = 8192

local function option(fd, name)
    local value, length = ffi.new("int[1]"), ffi.new("unsigned int[1]", 4)
    if ffi.C.getsockopt(fd, SOL_SOCKET, name, value, length) == 0 then
        return value[0]
    end
end

--- Is it an unconnected UDP socket? Those of Lua are connected to one server each.
local function listens(fd)
    if option(fd, SO_TYPE) ~= SOCK_DGRAM then
        return false
    end
    local domain = option(fd, SO_DOMAIN)
    local address, length = ffi.new("char[128]"), ffi.new("unsigned int[1]", 128)
    return (domain == AF_INET or domain == AF_INET6)
        and ffi.C.getpeername(fd, address, length) ~= 0
end

--- Stop polling the listeners. Responses in progress can still be sent.
function _M.leave()
    for fd = 0, DESCRIPTORS do
        if listens(fd) then
            unwatch(fd)
        end
    end
end

return _M

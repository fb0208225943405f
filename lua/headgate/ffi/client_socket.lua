--- Fields of a client's ngx_connection_t that Lua has no access to, or only by formatting a text.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local socket_of = require("headgate.ffi.layout").socket

local C, cast, ffi_string = ffi.C, ffi.cast, ffi.string

local _M = {}

ffi.cdef "intptr_t ngx_connection_local_sockaddr(void *connection, void *text, uintptr_t port);"

local REQUEST = ffi.typeof("headgate_request *")
-- The sizes of sockaddr_in and sockaddr_in6.
local INET, INET6 = 16, 28
-- More milliseconds than any keepalive_time.
local AGES = 2 ^ 40

local function current()
    local connection = cast(REQUEST, get_request()).connection
    return socket_of(connection), connection
end

--- @treturn string|nil bytes that are the same only for the same $server_addr and $server_port; nil
--   if they are not known, or on a unix socket
function _M.destination()
    local socket, connection = current()
    if socket and (socket.local_socklen == INET or socket.local_socklen == INET6)
        and C.ngx_connection_local_sockaddr(connection, nil, 0) == 0 then
        local bytes = ffi_string(socket.local_sockaddr, socket.local_socklen)
        return bytes
    end
    return nil
end

--- Make the current request the last of its connection: nginx keeps none that is too old. It looks
-- at that when it enters a location.
function _M.end_keepalive()
    local socket = current()
    if socket then
        socket.start_time = socket.start_time - AGES
    end
end

return _M

--- Reads and writes fields of the client's ngx_connection_t. The Lua API offers these fields only as formatted text, or not at all.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local tail_of = require("headgate.ffi.layout").connection_tail

local C, cast, ffi_string = ffi.C, ffi.cast, ffi.string

local _M = {}

ffi.cdef "intptr_t ngx_connection_local_sockaddr(void *connection, void *text, uintptr_t port);"
ffi.cdef "void ngx_http_update_location_config(void *request);"

local REQUEST = ffi.typeof("headgate_request *")
local SOCKADDR_IN_BYTES, SOCKADDR_IN6_BYTES = 16, 28
-- This duration is longer than any keepalive_time.
local VERY_LONG_MS = 2 ^ 40

local function current_tail()
    local connection = cast(REQUEST, get_request()).connection
    return tail_of(connection), connection
end

--- Return the address and port to which the client has connected, as the raw bytes of a sockaddr.
-- Two requests get equal bytes only if their $server_addr and $server_port are equal.
-- @treturn string|nil nil if the address is unknown, or on a Unix socket
function _M.destination()
    local tail, connection = current_tail()
    if not tail then
        return nil
    end
    if tail.local_socklen ~= SOCKADDR_IN_BYTES and tail.local_socklen ~= SOCKADDR_IN6_BYTES then
        return nil
    end
    -- On a wildcard listener, this call makes nginx look up the actual local address. nil and 0 mean that it need not format it as text.
    local status = C.ngx_connection_local_sockaddr(connection, nil, 0)
    if status ~= 0 then -- 0 is NGX_OK
        return nil
    end
    local bytes = ffi_string(tail.local_sockaddr, tail.local_socklen) -- returning this directly would be a tail call, which hinders the JIT
    return bytes
end

--- Make nginx send "Connection: close", and close the connection after the current request. This backdates the connection, so that it
-- exceeds keepalive_time, and lets nginx check its age as if the request had entered its location again.
--
-- HTTP/2 and HTTP/3 need none of this: they close gracefully with GOAWAY, and a failed stream does not affect the others.
function _M.end_keepalive()
    local tail = current_tail()
    local version = ngx.req.http_version()
    if tail and version and version < 2 then
        tail.start_time = tail.start_time - VERY_LONG_MS
        C.ngx_http_update_location_config(get_request())
    end
end

--- Return the number of the current request on its connection, counted from 1, or nil if that is unknown.
function _M.request_number()
    local tail = current_tail()
    local number = tail and tonumber(tail.requests) -- the variable avoids a tail call, which hinders the JIT
    return number or nil
end

--- Do not count the current request against keepalive_requests. Call this before nginx has chosen a location, which is when it compares the
-- two. On HTTP/2 and HTTP/3 it has no effect, because a request has only a copy of its connection's count.
function _M.uncount_request()
    local tail = current_tail()
    tail.requests = tail.requests - 1
end

return _M

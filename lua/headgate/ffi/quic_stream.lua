--- Reads ahead on the QUIC stream of an HTTP/3 request, as nginx does once, right after the headers.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local fits = require("headgate.ffi.layout").fits

local cast = ffi.cast

local _M = {}

local REQUEST = ffi.typeof("headgate_request *")
local RECV = ffi.typeof("ssize_t (*)(void *connection, unsigned char *buffer, size_t size)")
local NGX_AGAIN = -2

--- Report whether the stream has ended directly after the headers. Call this only before nginx has begun to read the body, because
-- nginx takes the bytes that were read ahead only at that moment.
-- @treturn boolean|nil nil while nothing has followed the headers; false also if the stream was reset, or the build of nginx is unknown
function _M.ends_after_headers()
    if not fits.upstream then
        return false
    end
    local r = cast(REQUEST, get_request())
    local buffer = r.header_in
    if buffer.pos ~= buffer.last then
        return false
    end
    local bytes = cast(RECV, r.connection.io.recv)(r.connection, buffer.start, buffer.limit - buffer.start)
    if bytes == NGX_AGAIN then
        return nil
    end
    if bytes > 0 then
        buffer.pos, buffer.last = buffer.start, buffer.start + bytes
    end
    return bytes == 0
end

return _M

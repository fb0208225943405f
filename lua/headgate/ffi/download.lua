--- Measures, and can abort, a response that nginx is downloading from a backend. This works from outside the request.
-- It is needed because nginx does not limit the size of a response that it writes into the cache.
--
-- Use this module only if layout.fits.upstream is true, which means that our C declarations match the running nginx.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request

local client_has_left = require("headgate.ffi.proxied_requests").client_has_left
local layout = require "headgate.ffi.layout"
local new_array = require "headgate.ffi.array"
local variable = require "headgate.ffi.variable"

local C = ffi.C

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
int headgate_socket_option(int fd, int level, int name, void *value, uint32_t *length)
    __asm__("getsockopt");
int headgate_reconnect(int fd, const void *address, uint32_t length) __asm__("connect");
]])

local REQUEST = ffi.typeof("headgate_request *")
-- Linux constants. BYTES_RECEIVED is the index of tcpi_bytes_received when struct tcp_info is read as 64-bit words.
local IPPROTO_TCP, TCP_INFO, BYTES_RECEIVED = 6, 11, 16
local tcp_info = new_array("uint64_t[?]", BYTES_RECEIVED + 1)
local length = ffi.new("uint32_t[1]")
local NO_ADDRESS = ffi.new("char[16]")

local function received_bytes(peer)
    if peer.connection == nil then
        return nil
    end
    length[0] = ffi.sizeof(tcp_info)
    local status = C.headgate_socket_option(peer.connection.fd, IPPROTO_TCP, TCP_INFO, tcp_info, length)
    if status ~= 0 then
        return nil
    end
    -- Returning tonumber(...) directly would be a tail call, which LuaJIT cannot compile here.
    local bytes = tonumber(tcp_info[BYTES_RECEIVED])
    return bytes
end

--- The result must be dropped when the request ends.
function _M.of(request)
    -- `peer` is nginx's state of the backend connection. The connection may be reused, so remember its byte count so far.
    local peer = ffi.cast(REQUEST, request).upstream.peer
    return setmetatable({ peer = peer, request = request, initial_bytes = received_bytes(peer) or 0 }, mt)
end

--- Call this in the header filter.
function _M.current()
    return _M.of(get_request())
end

--- @treturn number|nil the bytes that have arrived since watching began; nil once the download has ended
function _M:bytes()
    local total = received_bytes(self.peer)
    return total and total - self.initial_bytes
end

--- @treturn number|nil the bytes that nginx has written to the client's connection or stream; nil once the client has left
function _M:sent_to_client()
    local client = ffi.cast(REQUEST, self.request).connection
    local bytes = not client_has_left(client) and tonumber(client.sent) or nil
    return bytes
end

--- Return the size of a download that has ended. The variable has one number for each try.
function _M:final_bytes()
    local sizes = layout.fits.variable and variable.get_from_request(self.request, "upstream_bytes_received") or ""
    return tonumber(sizes:match("%d+$")) or 0
end

--- Reset a connection, which must still be open. On Linux, connect() with an all-zero address resets a TCP socket.
function _M.reset(connection)
    C.headgate_reconnect(connection.fd, NO_ADDRESS, ffi.sizeof(NO_ADDRESS))
end

--- Reset the backend connection. After a mere shutdown(), nginx would consider a response without Content-Length complete, and cache it.
function _M:abort()
    _M.reset(self.peer.connection)
end

return _M

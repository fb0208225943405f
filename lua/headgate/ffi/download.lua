--- Watches an answer that nginx is reading from a peer, from outside its request. nginx has no
-- limit for what it writes into the response cache. The group "upstream" must fit (layout.lua).
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request

local new_array = require "headgate.ffi.array"
require "headgate.ffi.layout" -- for the declarations of structures.lua

local C = ffi.C

local _M = {}
local mt = { __index = _M }

pcall(ffi.cdef, [[
int headgate_socket_option(int fd, int level, int name, void *value, uint32_t *length)
    __asm__("getsockopt");
int headgate_reconnect(int fd, const void *address, uint32_t length) __asm__("connect");
]])

local REQUEST = ffi.typeof("headgate_request *")
-- Of Linux; tcpi_bytes_received is a word of struct tcp_info.
local IPPROTO_TCP, TCP_INFO, BYTES_RECEIVED = 6, 11, 16
local info, length = new_array("uint64_t[?]", BYTES_RECEIVED + 1), ffi.new("uint32_t[1]")
local NO_ADDRESS = ffi.new("char[16]")

local function received(peer)
    length[0] = ffi.sizeof(info)
    return peer.connection ~= nil
        and C.headgate_socket_option(peer.connection.fd, IPPROTO_TCP, TCP_INFO, info, length) == 0
        and tonumber(info[BYTES_RECEIVED]) or nil
end

--- Watch the response of a request. The result must be dropped when that request ends.
function _M.of(request)
    local peer = ffi.cast(REQUEST, request).upstream.peer
    return setmetatable({ peer = peer, before = received(peer) or 0 }, mt)
end

--- The same for the current request, in its header filter.
function _M.current()
    return _M.of(get_request())
end

--- @treturn number|nil the bytes that have arrived since the header filter; nil after the last one
function _M:bytes()
    local all = received(self.peer)
    return all and all - self.before
end

--- Reset the connection, which must still be open. nginx would take a mere shutdown for
-- the end of an answer without a length, and store it.
function _M:abort()
    C.headgate_reconnect(self.peer.connection.fd, NO_ADDRESS, ffi.sizeof(NO_ADDRESS))
end

return _M

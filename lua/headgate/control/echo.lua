--- GET /v1/echo: the worker keeps the connection, and sends back each byte. The VIP process learns
-- from that, at a fraction of the cost of GET /v1/state, that the proxy still serves. Whenever the
-- state might say otherwise, the worker closes the connection instead.
local ffi = require "ffi"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, "int dup(int fd); int close(int fd);")

local ACCEPTED = "HTTP/1.1 101 Echo\r\n\r\n"
-- A client that has stopped asking must not keep a worker from ending.
local IDLE_MS = 1000
local STDERR = 2

--- Report whether this worker has a file descriptor left for a new connection.
local function can_accept()
    local fd = C.dup(STDERR)
    return fd >= 0 and C.close(fd) == 0
end

--- Make the handler. A reload retires this worker; one that fails may still reset the revision.
-- @tparam table o as of control/api.lua
-- @treturn function
function _M.new(o)
    local ngx, retired = o.ngx, o.retired

    return function()
        local socket = ngx.req.socket(true)
        if not socket then
            return ngx.exit(400)
        end
        socket:settimeout(IDLE_MS)
        local answer = o.config.listeners ~= 0 and ACCEPTED
        while answer and (o.meta:get("revision") or 0) > 0 and not retired() and can_accept() do
            answer = socket:send(answer) and socket:receive(1)
        end
        return ngx.exit(ngx.OK)
    end
end

return _M

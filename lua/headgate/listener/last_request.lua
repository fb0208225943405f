--- Closes busy HTTP/1 connections gracefully during a reload. When a worker is told to exit, nginx closes the worker's idle
-- connections at once. If a client is just sending a request on one of them, that request is lost. However, the master tells the
-- old workers to exit only 100 ms after it has started the new ones. This module uses those 100 ms: the old workers respond with
-- "Connection: close", so that their clients open a new connection.
local client_socket = require "headgate.ffi.client_socket"

local _M = {}

function _M.around(phase, deps)
    local counters, own_load_number = deps.counters, deps.load_number
    return function(scheme)
        local is_replaced = counters:load() > own_load_number
        if is_replaced then
            client_socket.end_keepalive()
        end
        return phase(scheme)
    end
end

return _M

--- Closes busy HTTP/1 connections gracefully during a reload. When a worker is told to exit, nginx closes the worker's idle
-- connections at once. If a client is just sending a request on one of them, that request is lost. However, the master tells the
-- old workers to exit only 100 ms after it has started the new ones. This module uses those 100 ms: the old workers respond with
-- "Connection: close", so that their clients open a new connection.
--
-- It also keeps a connection open for one more request if its last one would be the first step of an NTLM login.
local client_socket = require "headgate.ffi.client_socket"

local _M = {}

--- @tparam table deps has counters, load_number, max_requests (nginx's keepalive_requests), and is_first_step of windows_login.lua
function _M.around(phase, deps)
    local counters, own_load_number = deps.counters, deps.load_number
    local last_number = deps.max_requests > 1 and deps.max_requests -- 1 turns keepalive off
    return function(scheme)
        local is_replaced = counters:load() > own_load_number
        if is_replaced then
            client_socket.end_keepalive()
        elseif client_socket.request_number() == last_number and deps.is_first_step() then
            client_socket.uncount_request()
        end
        return phase(scheme)
    end
end

return _M

--- Closes busy HTTP/1 connections gracefully before a reload. When a worker is told to exit, nginx
-- closes its idle connections at once, and a request that is in transit is lost. The master sends
-- that signal 100 ms after it has started the new workers. Until then, the old ones answer with
-- "Connection: close", so that clients open a new connection.
local client_socket = require "headgate.ffi.client_socket"

local _M = {}

--- Wrap the first phase of a request.
-- @tparam function phase function(scheme)
-- @tparam table o get: see variable.lua; counters: see shared/counters.lua; load: this worker's,
--   see load_number.lua
-- @treturn function
function _M.around(phase, o)
    local get, counters, load = o.get, o.counters, o.load
    return function(scheme)
        -- Later versions of HTTP have GOAWAY.
        if counters:load() > load and (get("server_protocol") or ""):sub(1, 7) == "HTTP/1." then
            client_socket.end_keepalive()
        end
        return phase(scheme)
    end
end

return _M

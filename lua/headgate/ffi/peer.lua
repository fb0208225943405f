--- Finds out whether a failed try used a keepalive connection, which ngx.balancer does not say.
-- nginx clears that flag only after the balancer phase of the next try.
local bit = require "bit"
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local fits = require("headgate.ffi.layout").fits

local band, cast = bit.band, ffi.cast

local _M = {}

local REQUEST, NUMBER = ffi.typeof("headgate_request *"), ffi.typeof("uintptr_t")
-- Of the flags. log_error always holds NGX_ERROR_ERR, and no pointer is as small as they are.
local CACHED, LOG_ERROR, ERROR_ERR, SMALLEST_POINTER = 0x01, 0x30, 0x10, 4096

--- In the balancer phase after a failed try.
-- @treturn boolean|nil nil if nginx does not look as declared
function _M.was_kept()
    local r = cast(REQUEST, get_request())
    if not fits.upstream or r.upstream == nil then
        return nil
    end
    local rest, log = r.upstream.peer.rest, r.connection.log
    local at = rest[0] == log and 0 or rest[1] == log and 1
    if not at then
        return nil
    end
    for word = at + 1, at + 3, 2 do -- behind the log, or behind hint and sid
        local flags = tonumber(cast(NUMBER, rest[word]))
        if flags < SMALLEST_POINTER and band(flags, LOG_ERROR) == ERROR_ERR then
            return band(flags, CACHED) ~= 0
        end
    end
    return nil
end

return _M

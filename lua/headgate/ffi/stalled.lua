--- Recognizes a connection whose peer acknowledges nothing, and predicts whether nginx would retry the request on it.
-- Use this module only if layout.fits.upstream is true.
local bit = require "bit"
local ffi = require "ffi"
local find_settings = require("headgate.ffi.response_buffering").find_settings
local proxied = require "headgate.ffi.proxied_requests"
require "headgate.ffi.download" -- declares headgate_socket_option

local _M = {}

local IPPROTO_TCP, TCP_INFO, TCP_SYN_SENT = 6, 11, 2
local FT_ERROR, FT_NON_IDEMPOTENT = 0x2, 0x4000 -- NGX_HTTP_UPSTREAM_FT_*

local tcp_info = ffi.new("struct { uint8_t state, ca_state, retransmits; }")
local length = ffi.new("uint32_t[1]")

--- @treturn string|nil "connecting" or "sending" if the kernel is retransmitting after a timeout
function _M.phase(connection)
    length[0] = ffi.sizeof(tcp_info)
    if ffi.C.headgate_socket_option(connection.fd, IPPROTO_TCP, TCP_INFO, tcp_info, length) ~= 0 or tcp_info.retransmits == 0 then
        return nil
    end
    return tcp_info.state == TCP_SYN_SENT and "connecting" or "sending"
end

local function has_body(request)
    local content_length = proxied.variable(request, "content_length")
    if content_length then
        return content_length ~= "0"
    end
    -- With HTTP/2 and HTTP/3, no header has to announce a body.
    local method = proxied.variable(request, "request_method")
    return proxied.variable(request, "http_transfer_encoding") ~= nil or (method ~= "GET" and method ~= "HEAD")
end

--- Report whether the request's location allows a retry after a connection error in this phase, as ngx_http_upstream_next decides it.
function _M.location_retries(request, phase, is_idempotent)
    local settings = find_settings(request)
    if not settings or settings.buffering > 1 or settings.request_buffering > 1 then -- Other values mean an unknown layout.
        return false
    end
    local needed = FT_ERROR
    if phase == "sending" then
        if settings.request_buffering == 0 and has_body(request) then
            return false
        end
        if not is_idempotent then
            needed = needed + FT_NON_IDEMPOTENT
        end
    end
    return bit.band(settings.next_upstream, needed) == needed
end

return _M

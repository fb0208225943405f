--- Sends the probe with which hang_detector.lua checks whether a peer (endpoint) still responds. The content
-- of the response does not matter: a 404, a TLS alert or a closed connection all show that the
-- application is running. Accepting the connection does not, because the kernel does that.
local keepalive_pools = require "headgate.upstream.keepalive_pools"

local _M = {}

-- This is longer than the time for which hang_detector.lua waits for the result.
local TIMEOUT_MS = 3000
-- The connection preface and an empty SETTINGS frame (RFC 9113 section 3.4).
local HTTP2 = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" .. "\0\0\0\4\0\0\0\0\0"
-- An FCGI_GET_VALUES record that asks for one value. It runs no script.
-- Its header has the version 1, the type 9, the request ID 0 and the length 17. Its body is a name of 15 bytes with an empty value.
local FASTCGI = "\1\9\0\0\0\17\0\0" .. "\15\0FCGI_MPXS_CONNS"
-- The probe avoids "OPTIONS *", because many servers handle that without calling the application.
local HTTP1 = "OPTIONS / HTTP/1.1\r\nHost: %s\r\nUser-Agent: headgate-probe\r\n"
    .. "Connection: close\r\n\r\n"

--- @treturn table
--   protocol  "http", "https", "grpc", "grpcs" or "fastcgi"
--   host      the name for the Host header and for SNI
function _M.target(get)
    local host = get("headgate_peer_host") or ""
    if host == "" then
        host = get("host") or ""
    end
    local protocol = keepalive_pools.protocol(get("hg_pool") or "")
    if protocol == "any" then
        protocol = get("headgate_login_protocol")
    end
    return {
        protocol = protocol,
        -- The host is copied into the probe, so it may contain only the characters of a hostname or an address.
        host = host:match("^[%w_.:%[%]-]+$") or "localhost",
    }
end

local function probe_message(target)
    if target.protocol == "fastcgi" then
        return FASTCGI
    elseif target.protocol == "grpc" or target.protocol == "grpcs" then
        return HTTP2
    end
    return HTTP1:format(target.host)
end

local function exchange(socket, target)
    if target.protocol == "https" or target.protocol == "grpcs" then
        -- An IP address is not sent as SNI, so the pattern requires a letter.
        local server_name = target.host:match("^[%d.-]*%a[%w.-]*")
        local reuse_session, verify_certificate = false, false
        local ok, err = socket:sslhandshake(reuse_session, server_name, verify_certificate)
        if not ok then
            return err
        end
    end
    local sent, err = socket:send(probe_message(target))
    if not sent then
        return err
    end
    local reply, receive_err = socket:receiveany(4096)
    return receive_err, reply
end

--- This yields.
-- @treturn string "responded", "timeout", or "failed" if no connection could be made
-- @treturn string|nil the first bytes of the reply
function _M.send(tcp, address, target)
    local ip, port = address:match("^(.*):(%d+)$")
    local socket = tcp()
    socket:settimeout(TIMEOUT_MS)
    local connected, err = socket:connect(ip, tonumber(port))
    if not connected then
        return err == "timeout" and "timeout" or "failed"
    end
    local exchange_err, reply = exchange(socket, target)
    socket:close()
    return exchange_err == "timeout" and "timeout" or "responded", reply
end

return _M

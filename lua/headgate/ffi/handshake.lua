--- Gives ssl_client_hello_by_lua the socket of a handshake, the bytes of the ClientHello, and the
-- PROXY header.
local ffi = require "ffi"
local get_request = require("resty.core.base").get_request
local fits = require("headgate.ffi.layout").fits

local C, ffi_string = ffi.C, ffi.string

local _M = {}

ffi.cdef [[
extern int ngx_ssl_connection_index;
void *SSL_get_ex_data(const void *ssl, int index);
int SSL_get_fd(const void *ssl);
int SSL_has_pending(const void *ssl);
void *SSL_get_SSL_CTX(const void *ssl);
long SSL_CTX_ctrl(void *context, int command, long number, void *pointer);
void SSL_set_read_ahead(void *ssl, int yes);
void SSL_set0_wbio(void *ssl, void *bio);
const void *BIO_s_null(void);
void *BIO_new(const void *method);
int SSL_client_hello_isv2(void *ssl);
size_t SSL_client_hello_get0_random(void *ssl, const unsigned char **out);
size_t SSL_client_hello_get0_session_id(void *ssl, const unsigned char **out);
size_t SSL_client_hello_get0_ciphers(void *ssl, const unsigned char **out);
]]

local SSL_CTRL_SET_READ_AHEAD = 41
local CLIENT_HELLO = 1
-- Sizes of its first fields (RFC 8446 sections 4 and 4.1.2).
local HEADER, VERSION, RANDOM = 4, 2, 32
local MAX_ADDRESS_TEXT = 128

local out = ffi.new("const unsigned char *[1]")
local supported = pcall(function()
    return C.ngx_ssl_connection_index, C.SSL_client_hello_get0_ciphers, C.BIO_s_null,
        C.SSL_get_fd, C.SSL_get_SSL_CTX, C.SSL_CTX_ctrl, C.SSL_set_read_ahead
end)

--- @return the SSL object of the current handshake; nil if nginx does not look as declared
function _M.current()
    if not supported or not fits.connection then
        return nil
    end
    -- The phase runs on a stand-in connection, of which only a few fields are set.
    local c = ffi.cast("headgate_request *", get_request()).connection
    if c.fd ~= -1 or c.pool == nil or c.sockaddr ~= nil or c.proxy_protocol ~= nil
        or c.addr_text.len == 0 or c.addr_text.len > MAX_ADDRESS_TEXT then
        return nil
    end
    local ssl = c.ssl[0] ~= nil and c.ssl[0] or c.ssl[1]
    return ssl ~= nil and ssl[0] or nil
end

--- @treturn number|nil the descriptor of the client's socket; nil for QUIC
function _M.socket(ssl)
    local fd = C.SSL_get_fd(ssl)
    return fd >= 0 and fd or nil
end

--- Have later connections of this listener read nothing beyond their ClientHello: early data must
-- stay in the socket. This one reads ahead from here on, as nginx wants it.
function _M.read_hellos_alone(ssl)
    if _M.socket(ssl) then
        C.SSL_CTX_ctrl(C.SSL_get_SSL_CTX(ssl), SSL_CTRL_SET_READ_AHEAD, 0, nil)
        C.SSL_set_read_ahead(ssl, 1)
    end
end

--- The ClientHello as the client has sent it. OpenSSL's list of ciphers points into that message.
-- @treturn string|nil
-- @treturn string|nil error
function _M.client_hello(ssl)
    if C.SSL_has_pending(ssl) ~= 0 then
        return nil, "nginx has read data that follows the ClientHello"
    end
    C.SSL_client_hello_get0_random(ssl, out)
    local random = ffi_string(out[0], RANDOM)
    local session_id = tonumber(C.SSL_client_hello_get0_session_id(ssl, out))
    if C.SSL_client_hello_isv2(ssl) ~= 0 or C.SSL_client_hello_get0_ciphers(ssl, out) == 0 then
        return nil, "the ClientHello is invalid"
    end
    local m = out[0] - (HEADER + VERSION + RANDOM + 1 + session_id + 2)
    if m[0] ~= CLIENT_HELLO or ffi_string(m + HEADER + VERSION, RANDOM) ~= random then
        return nil, "this TLS library does not keep the ClientHello"
    end
    return ffi_string(m, HEADER + m[1] * 65536 + m[2] * 256 + m[3])
end

--- @treturn string " source destination port port" of the PROXY header, or "" without one
function _M.proxy_addresses(ssl)
    local c = ffi.cast("headgate_connection *", C.SSL_get_ex_data(ssl, C.ngx_ssl_connection_index))
    local p = c.proxy_protocol
    if p == nil then
        return ""
    end
    return string.format(" %s %s %d %d", ffi_string(p.src.data, p.src.len),
        ffi_string(p.dst.data, p.dst.len), p.src_port, p.dst_port)
end

--- Discard what OpenSSL writes from now on: the alert of the handshake that it is about to fail.
function _M.mute(ssl)
    local nowhere = C.BIO_new(C.BIO_s_null())
    assert(nowhere ~= nil, "out of memory")
    C.SSL_set0_wbio(ssl, nowhere)
end

return _M

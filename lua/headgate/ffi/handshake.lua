--- Gives the ssl_client_hello_by_lua phase access to the client's socket, the raw ClientHello and the PROXY protocol header. TLS
-- passthrough needs them to hand a connection over to another process. Call current() first. It returns OpenSSL's SSL object, which all
-- other functions take as their parameter `ssl`.
local ffi = require "ffi"
local ngx_ssl = require "ngx.ssl"
local get_request = require("resty.core.base").get_request
local layout_matches = require("headgate.ffi.layout").fits

local C, ffi_string = ffi.C, ffi.string

local _M = {}

ffi.cdef [[
extern int ngx_ssl_connection_index;
void *headgate_request_ssl(void *request) __asm__("ngx_http_lua_ffi_get_req_ssl_pointer");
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
local CLIENT_HELLO = 1 -- the type of the handshake message, in its first byte
-- The sizes of the first fields of a ClientHello (RFC 8446 sections 4 and 4.1.2), which come in this order:
--   header | version | random | length of session ID | session ID | length of cipher list | cipher list | ...
local HEADER_BYTES, VERSION_BYTES, RANDOM_BYTES = 4, 2, 32
local SESSION_ID_LENGTH_BYTES, CIPHER_LIST_LENGTH_BYTES = 1, 2

local out = ffi.new("const unsigned char *[1]")
-- Looking up a C symbol raises an error if this nginx or its TLS library lacks the symbol.
local has_required_symbols = pcall(function()
    return C.ngx_ssl_connection_index, C.SSL_client_hello_get0_ciphers, C.BIO_s_null, C.headgate_request_ssl,
        C.SSL_get_fd, C.SSL_get_SSL_CTX, C.SSL_CTX_ctrl, C.SSL_set_read_ahead
end)

-- Before version 0.1.29, lua-resty-core lacks this wrapper for the module's function. Later modules give that function another parameter.
local get_ssl_pointer = ngx_ssl.get_req_ssl_pointer or function()
    local pointer = C.headgate_request_ssl(get_request())
    return pointer ~= nil and pointer or nil
end

--- @return the SSL object of the current handshake or request; nil without TLS, or if our C declarations do not match the running nginx
function _M.current()
    if not has_required_symbols or not layout_matches.connection then
        return nil
    end
    return (get_ssl_pointer())
end

--- @treturn number|nil the descriptor of the client's socket; nil for QUIC
function _M.socket(ssl)
    local fd = C.SSL_get_fd(ssl)
    return fd >= 0 and fd or nil
end

--- Make future connections of this listener read no further than their ClientHello, and let the current connection read ahead.
-- nginx enables OpenSSL's read-ahead, which takes all available bytes from the socket. If a client sends data right after its
-- ClientHello, that data ends up in OpenSSL's buffer, and is lost when TLS passthrough hands the socket to another process.
function _M.defer_read_ahead(ssl)
    if _M.socket(ssl) then -- skip QUIC connections, which have no socket of their own
        C.SSL_CTX_ctrl(C.SSL_get_SSL_CTX(ssl), SSL_CTRL_SET_READ_AHEAD, 0, nil)
        C.SSL_set_read_ahead(ssl, 1)
    end
end

function _M.client_hello(ssl)
    if C.SSL_has_pending(ssl) ~= 0 then
        return nil, "nginx has read data that follows the ClientHello"
    end
    -- OpenSSL has no getter for the whole message. But the pointer that it returns for the cipher list points into the message, so we can
    -- step back from there to the start.
    C.SSL_client_hello_get0_random(ssl, out)
    local random = ffi_string(out[0], RANDOM_BYTES)
    local session_id_length = tonumber(C.SSL_client_hello_get0_session_id(ssl, out))
    local cipher_bytes = C.SSL_client_hello_get0_ciphers(ssl, out) -- out[0] now points to the cipher list
    if C.SSL_client_hello_isv2(ssl) ~= 0 or cipher_bytes == 0 then
        return nil, "the ClientHello is invalid"
    end
    local session_id_offset = HEADER_BYTES + VERSION_BYTES + RANDOM_BYTES + SESSION_ID_LENGTH_BYTES
    local cipher_list_offset = session_id_offset + session_id_length + CIPHER_LIST_LENGTH_BYTES
    local message = out[0] - cipher_list_offset
    -- Verify that this really is the start: the message must have the right type, and the `random` that OpenSSL has reported.
    if message[0] ~= CLIENT_HELLO or ffi_string(message + HEADER_BYTES + VERSION_BYTES, RANDOM_BYTES) ~= random then
        return nil, "this TLS library does not keep the ClientHello"
    end
    -- Bytes 1 to 3 of the header hold the length of the message body, in big-endian order.
    local body_bytes = message[1] * 65536 + message[2] * 256 + message[3]
    return ffi_string(message, HEADER_BYTES + body_bytes)
end

--- @treturn string " <source IP> <destination IP> <source port> <destination port>" of the PROXY header, or "" without a header
function _M.proxy_addresses(ssl)
    -- The fake connection of this phase has no PROXY header. nginx stores the real connection in the SSL object.
    local c = ffi.cast("headgate_connection *", C.SSL_get_ex_data(ssl, C.ngx_ssl_connection_index))
    local proxy_header = c.proxy_protocol
    if proxy_header == nil then
        return ""
    end
    return string.format(" %s %s %d %d", ffi_string(proxy_header.src.data, proxy_header.src.len),
        ffi_string(proxy_header.dst.data, proxy_header.dst.len), proxy_header.src_port, proxy_header.dst_port)
end

--- Discard everything that OpenSSL writes from now on, so that the client gets no TLS alert when nginx aborts its handshake.
function _M.discard_output(ssl)
    local null_bio = C.BIO_new(C.BIO_s_null())
    assert(null_bio ~= nil, "out of memory")
    C.SSL_set0_wbio(ssl, null_bio)
end

return _M

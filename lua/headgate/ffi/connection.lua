--- Gives access to the parts of a client's connection that ngx.ssl lacks. Above all, OpenSSL's
-- session ID context names the authorities that verified a session: OpenSSL resumes a session only
-- in the context that made it, and a request can read the context back.
local bit = require "bit"
local ffi = require "ffi"
local ssl = require "ngx.ssl"
local get_request = require("resty.core.base").get_request

local client_has_left = require("headgate.ffi.proxied_requests").client_has_left
local fits = require("headgate.ffi.layout").fits
local handshake = require "headgate.ffi.handshake"
local native = require "headgate.ffi.native"
local new_array = require "headgate.ffi.array"

local C, ffi_string = ffi.C, ffi.string

local _M = {}

ffi.cdef [[
size_t ngx_inet_ntop(int family, const void *address, char *text, size_t size);
void *ngx_ssl_get_session(void *connection);
void SSL_SESSION_free(void *session);
const char *SSL_SESSION_get0_id_context(const void *session, unsigned int *length);
const char *SSL_SESSION_get0_hostname(const void *session);
int SSL_set_session_id_context(void *ssl, const char *context, unsigned int length);
void *SSL_get0_param(void *ssl);
int X509_VERIFY_PARAM_set_flags(void *param, unsigned long flags);
void *SSL_get_session(const void *ssl);
void *SSL_get_peer_cert_chain(const void *ssl);
void *SSL_SESSION_get0_peer(void *session);
int SSL_SESSION_set1_id_context(void *session, const char *context, unsigned int length);
void *X509_STORE_CTX_new(void);
int X509_STORE_CTX_init(void *check, void *store, void *certificate, void *intermediates);
int X509_STORE_CTX_set_default(void *check, const char *purpose);
void X509_STORE_CTX_set0_trusted_stack(void *check, void *authorities);
void X509_STORE_CTX_set_flags(void *check, unsigned long flags);
int X509_verify_cert(void *check);
void X509_STORE_CTX_free(void *check);
void ERR_clear_error(void);
void headgate_set_verify(void *ssl, int mode, int (*callback)(int)) __asm__("SSL_set_verify");
int abs(int n);
int shutdown(int fd, int how);
typedef struct { int fd; short asked, found; } headgate_polled;
int headgate_poll(headgate_polled *sockets, unsigned long count, int ms) __asm__("poll");
]]

local FAMILIES = { inet = 2, inet6 = 10 }
local SHUT_RDWR, POLLRDHUP = 2, 0x2000
-- SSL_VERIFY_PEER and SSL_VERIFY_FAIL_IF_NO_PEER_CERT.
local VERIFY_ALWAYS = 3
local VERIFY_PEER = 1
local X509_V_FLAG_PARTIAL_CHAIN = 0x80000
local ADDRESS_BYTES = 64
-- nginx's own contexts are hashes of 20 bytes.
local CONTEXT_BYTES = 32

local text, length = new_array("char[?]", ADDRESS_BYTES), ffi.new("unsigned int[1]")

local function current()
    return ffi.cast("headgate_request *", get_request()).connection
end

--- Where the client of a handshake has connected to.
-- @treturn string address
-- @treturn number port
-- @treturn boolean|nil true on the socket of explain, where a PROXY header says so
function _M.destination()
    local bytes, kind = ssl.raw_server_addr()
    if FAMILIES[kind] then
        local size = C.ngx_inet_ntop(FAMILIES[kind], bytes, text, ADDRESS_BYTES)
        return ffi_string(text, size), ssl.server_port()
    end
    local own = handshake.current()
    local header = own and handshake.proxy_addresses(own) or ""
    local address, port = header:match("^ %S+ (%S+) %d+ (%d+)$")
    return address or "", tonumber(port) or 0, true
end

--- In the phase of the ClientHello: the connection stays with nginx.
function _M.keep()
    local own = handshake.current()
    if own then
        handshake.read_hellos_alone(own)
    end
end

--- In the phase of the ClientHello: put the handshake into the context of some authorities. Each
-- of them is a trust anchor, also an intermediate one.
-- @tparam string id of the authorities
function _M.enter(id)
    local own = handshake.current()
    if own then
        C.SSL_set_session_id_context(own, id, #id)
        C.X509_VERIFY_PARAM_set_flags(C.SSL_get0_param(own), X509_V_FLAG_PARTIAL_CHAIN)
    end
end

--- After ngx.ssl.verify_client, whose callback admits everybody: fail the handshake of a client
-- without a valid certificate. A callback cannot be removed; abs returns OpenSSL's own result.
function _M.insist()
    C.headgate_set_verify(assert(handshake.current()), VERIFY_ALWAYS, C.abs)
end

--- After ngx.ssl.verify_client: admit everybody. Its own callback leaves the errors of a wrong
-- signature in OpenSSL's queue, and nginx logs them as an alert.
function _M.tolerate()
    C.headgate_set_verify(assert(handshake.current()), VERIFY_PEER, native.hooks().tolerate)
end

--- Make a function that gives what read(session) finds in the TLS session of the current request,
-- or nil. The connection must have TLS.
local function of_session(read)
    return function()
        local session = fits.connection and C.ngx_ssl_get_session(current()) or nil
        if session == nil then
            return nil
        end
        local value = read(session)
        C.SSL_SESSION_free(session)
        return value
    end
end

--- The ID that enter() was given for the session.
_M.authorities = of_session(function(session)
    local context = C.SSL_SESSION_get0_id_context(session, length)
    return length[0] == CONTEXT_BYTES and ffi_string(context, CONTEXT_BYTES) or nil
end)

--- The server name of the handshake that began the session.
_M.session_name = of_session(function(session)
    local name = C.SSL_SESSION_get0_hostname(session)
    return name ~= nil and ffi_string(name) or nil
end)

--- Verify the client of a request against authorities that have changed since its handshake, so
-- that a rotation ends only the connections that it must.
-- @tparam string id of the authorities
-- @param authorities as ngx.ssl parses them, or nil
-- @treturn boolean
function _M.verify_again(id, authorities)
    if not authorities or not _M.authorities() then
        return false
    end
    local c = current()
    local own = c.ssl[(c.ssl[0] == nil or ngx.var.server_protocol == "HTTP/3.0") and 1 or 0][0]
    local session, check = C.SSL_get_session(own), C.X509_STORE_CTX_new()
    local valid = check ~= nil and C.X509_STORE_CTX_init(check, nil,
        C.SSL_SESSION_get0_peer(session), C.SSL_get_peer_cert_chain(own)) == 1
    if valid then
        C.X509_STORE_CTX_set0_trusted_stack(check, authorities)
        C.X509_STORE_CTX_set_flags(check, X509_V_FLAG_PARTIAL_CHAIN)
        valid = C.X509_STORE_CTX_set_default(check, "ssl_client") == 1
            and C.X509_verify_cert(check) == 1
    end
    C.X509_STORE_CTX_free(check)
    C.ERR_clear_error()
    return valid and C.SSL_SESSION_set1_id_context(session, id, #id) == 1
end

--- Has the client of a request closed its connection or its stream? lua_check_client_abort misses
-- an end that follows unread bytes, as it does with TLS.
function _M.closed()
    if not fits.connection then
        return false
    elseif fits.upstream and client_has_left(current()) then
        return true
    end
    local socket = ffi.new("headgate_polled", current().fd, POLLRDHUP)
    return C.headgate_poll(socket, 1, 0) == 1 and bit.band(socket.found, POLLRDHUP) ~= 0
end

--- End the connection of a request without an answer. Of HTTP/2, nginx would reset only the
-- stream, which some clients answer by trying again without end.
function _M.hang_up()
    if fits.connection and ngx.var.server_protocol == "HTTP/2.0" then
        C.shutdown(current().fd, SHUT_RDWR)
    end
    return ngx.exit(444)
end

return _M

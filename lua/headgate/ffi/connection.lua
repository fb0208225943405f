--- Gives access to the parts of a client's connection that ngx.ssl lacks, mainly to verify client certificates (mutual TLS).
--
-- A resumed TLS session skips the verification of the client certificate. So a client that was verified against the CA bundle of
-- one listener must not resume its session on a listener that trusts other CAs. To prevent that, we bind each session to the ID of
-- its CA bundle, by storing the ID as OpenSSL's session ID context. OpenSSL resumes a session only in the context that created it.
-- A request can also read the ID to learn which CA bundle verified its client.
local bit = require "bit"
local ffi = require "ffi"
local ssl = require "ngx.ssl"
local get_request = require("resty.core.base").get_request

local client_has_left = require("headgate.ffi.proxied_requests").client_has_left
local layout_matches = require("headgate.ffi.layout").fits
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
int X509_STORE_CTX_init(void *store_context, void *store, void *certificate, void *intermediates);
int X509_STORE_CTX_set_default(void *store_context, const char *purpose);
void X509_STORE_CTX_set0_trusted_stack(void *store_context, void *ca_bundle);
void X509_STORE_CTX_set_flags(void *store_context, unsigned long flags);
int X509_verify_cert(void *store_context);
void X509_STORE_CTX_free(void *store_context);
void ERR_clear_error(void);
void headgate_set_verify(void *ssl, int mode, int (*callback)(int)) __asm__("SSL_set_verify");
int abs(int n);
int shutdown(int fd, int how);
typedef struct { int fd; short events, revents; } headgate_polled;
int headgate_poll(headgate_polled *sockets, unsigned long count, int ms) __asm__("poll");
]]

-- Constants of Linux. FAMILIES maps the address kinds of ngx.ssl to AF_INET and AF_INET6.
local FAMILIES = { inet = 2, inet6 = 10 }
local SHUT_RDWR, POLLRDHUP = 2, 0x2000
local CERTIFICATE_REQUIRED = 3 -- SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT: the client must send a certificate
local CERTIFICATE_OPTIONAL = 1 -- SSL_VERIFY_PEER: ask for a certificate, but accept a client without one
local X509_V_FLAG_PARTIAL_CHAIN = 0x80000 -- a chain may end at a trusted intermediate CA
local ADDRESS_BYTES = 64 -- enough for an IPv6 address as text
-- nginx's own session ID contexts are hashes of 20 bytes. So a context of this length must be the ID of a CA bundle.
local CA_BUNDLE_ID_BYTES = 32

-- Output buffers for C calls, which are reused to avoid allocations.
local address_buffer = new_array("char[?]", ADDRESS_BYTES)
local context_length = ffi.new("unsigned int[1]")

local function current_connection()
    return ffi.cast("headgate_request *", get_request()).connection
end

--- The third result is true for `headgate explain`, which connects through a Unix socket, and names the address and port that it asks about
-- in a PROXY protocol header.
function _M.destination()
    local bytes, kind = ssl.raw_server_addr()
    if FAMILIES[kind] then
        local size = C.ngx_inet_ntop(FAMILIES[kind], bytes, address_buffer, ADDRESS_BYTES)
        return ffi_string(address_buffer, size), ssl.server_port()
    end
    local ssl_object = handshake.current()
    local header = ssl_object and handshake.proxy_addresses(ssl_object) or ""
    local address, port = header:match("^ %S+ (%S+) %d+ (%d+)$")
    return address or "", tonumber(port) or 0, true
end

--- Turn on OpenSSL's read-ahead for this connection. Call this in the ClientHello phase, once it is clear that nginx terminates TLS itself.
--
-- With read-ahead, OpenSSL takes all available bytes from the socket. nginx expects that, but it breaks TLS passthrough, which needs the
-- bytes after the ClientHello to stay in the socket. So a connection must start without read-ahead, and get it only here.
function _M.enable_read_ahead()
    local ssl_object = handshake.current()
    if ssl_object then
        handshake.defer_read_ahead(ssl_object)
    end
end

--- Bind the session to the CA bundle with the given ID. Call this in the ClientHello phase.
-- It also makes every certificate of the bundle a trust anchor, even an intermediate CA.
function _M.bind_to_ca_bundle(id)
    local ssl_object = handshake.current()
    if ssl_object then
        C.SSL_set_session_id_context(ssl_object, id, #id)
        C.X509_VERIFY_PARAM_set_flags(C.SSL_get0_param(ssl_object), X509_V_FLAG_PARTIAL_CHAIN)
    end
end

--- Fail the handshake unless the client has a valid certificate. Call this after ngx.ssl.verify_client.
function _M.require_valid_certificate()
    -- OpenSSL passes its verdict (1 for valid, 0 for invalid) to a callback, and accepts the client if the callback returns 1.
    -- ngx.ssl.verify_client has installed a callback that always returns 1. We want OpenSSL's verdict to stand, but a callback can only
    -- be replaced, not removed. So we install libc's abs(), a ready-made C function that returns 0 for 0, and 1 for 1.
    local keep_verdict = C.abs
    C.headgate_set_verify(assert(handshake.current()), CERTIFICATE_REQUIRED, keep_verdict)
end

--- Complete the handshake even if the client's certificate is invalid. Call this after ngx.ssl.verify_client.
function _M.allow_invalid_certificate()
    -- The callback of ngx.ssl.verify_client accepts every client too. But it leaves signature errors in OpenSSL's error queue, and nginx
    -- logs them as an alert. So replace it with our own C callback, which also clears that queue.
    C.headgate_set_verify(assert(handshake.current()), CERTIFICATE_OPTIONAL, native.hooks().accept_any_certificate)
end

local function session_getter(read)
    return function()
        if not layout_matches.connection then
            return nil
        end
        local session = C.ngx_ssl_get_session(current_connection())
        if session == nil then
            return nil
        end
        local value = read(session)
        C.SSL_SESSION_free(session)
        return value
    end
end

_M.ca_bundle_id = session_getter(function(session)
    local context = C.SSL_SESSION_get0_id_context(session, context_length)
    return context_length[0] == CA_BUNDLE_ID_BYTES and ffi_string(context, CA_BUNDLE_ID_BYTES) or nil
end)

_M.session_name = session_getter(function(session)
    local name = C.SSL_SESSION_get0_hostname(session)
    return name ~= nil and ffi_string(name) or nil
end)

--- Verify the client's certificate again, because the listener's CA bundle has changed since the handshake.
-- This way, a CA rotation closes only the connections of clients that are no longer trusted.
function _M.verify_again(id, ca_bundle)
    -- Fail closed if there is no CA bundle now, or if there was none at the handshake.
    if not ca_bundle or not _M.ca_bundle_id() then
        return false
    end
    local ssl_object = handshake.current()
    if not ssl_object then
        return false
    end
    local session = C.SSL_get_session(ssl_object)
    local store_context = C.X509_STORE_CTX_new()
    local initialized = false
    if store_context ~= nil then
        local certificate = C.SSL_SESSION_get0_peer(session)
        local intermediates = C.SSL_get_peer_cert_chain(ssl_object)
        initialized = C.X509_STORE_CTX_init(store_context, nil, certificate, intermediates) == 1
    end
    local valid = false
    if initialized then
        C.X509_STORE_CTX_set0_trusted_stack(store_context, ca_bundle)
        C.X509_STORE_CTX_set_flags(store_context, X509_V_FLAG_PARTIAL_CHAIN)
        valid = C.X509_STORE_CTX_set_default(store_context, "ssl_client") == 1
            and C.X509_verify_cert(store_context) == 1
    end
    C.X509_STORE_CTX_free(store_context)
    C.ERR_clear_error()
    -- Bind the session to the new ID, so that later requests need not repeat the verification.
    return valid and C.SSL_SESSION_set1_id_context(session, id, #id) == 1
end

--- Report whether the client has closed its connection or its stream. lua_check_client_abort is not enough: it misses
-- a close that arrives behind unread bytes, which happens with TLS.
function _M.closed()
    if not layout_matches.connection then
        return false
    end
    -- The flag layout_matches.upstream also covers the event structs that client_has_left reads.
    if layout_matches.upstream and client_has_left(current_connection()) then
        return true -- nginx has already noticed the close
    end
    -- nginx has not noticed a close, so ask the kernel, without waiting.
    local socket = ffi.new("headgate_polled", current_connection().fd, POLLRDHUP)
    local socket_count, timeout_ms = 1, 0
    return C.headgate_poll(socket, socket_count, timeout_ms) == 1 and bit.band(socket.revents, POLLRDHUP) ~= 0
end

--- Close the client's connection without a response. With HTTP/2, status 444 would reset only the stream, and some clients
-- then retry forever, so we also shut down the socket.
function _M.hang_up()
    if layout_matches.connection and ngx.var.server_protocol == "HTTP/2.0" then
        C.shutdown(current_connection().fd, SHUT_RDWR)
    end
    return ngx.exit(444)
end

return _M

--- Makes an OpenSSL context of a pushed model.BackendTLS.
local ffi = require "ffi"
local native = require "headgate.ffi.native"
local system_authorities = require "headgate.upstream.policy.system_authorities"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
const void *TLS_client_method(void);
void *SSL_CTX_new(const void *method);
void SSL_CTX_free(void *context);
long SSL_CTX_ctrl(void *context, int command, long number, void *pointer);
void *SSL_CTX_get_cert_store(const void *context);
void SSL_CTX_set1_cert_store(void *context, void *store);
void SSL_CTX_set_cert_verify_callback(void *context, void *callback, void *argument);
int SSL_CTX_use_certificate(void *context, void *certificate);
int SSL_CTX_use_PrivateKey(void *context, void *key);
int X509_STORE_set_flags(void *store, unsigned long flags);
int X509_STORE_add_cert(void *store, void *certificate);
int OPENSSL_sk_num(const void *stack);
void *OPENSSL_sk_value(const void *stack, int index);
void ERR_clear_error(void);
]])

local ADD_TO_CHAIN = 89
-- An intermediate authority may stand in the bundle without its root.
local PARTIAL_CHAIN = 0x80000

local system_store -- loaded when it is first needed

local function each_certificate(ssl, pem, use)
    local all, ok = assert(ssl.parse_pem_cert(pem)), true
    for i = 0, C.OPENSSL_sk_num(all) - 1 do
        ok = ok and use(C.OPENSSL_sk_value(all, i), i) == 1
    end
    C.ngx_http_lua_ffi_free_cert(ffi.gc(all, nil))
    assert(ok, "OpenSSL refuses a certificate")
end

local function new_context(ssl, decoded, ca_paths)
    local context = ffi.gc(C.SSL_CTX_new(C.TLS_client_method()), C.SSL_CTX_free)
    assert(context ~= nil, "out of memory")
    if not decoded.unverified then
        C.SSL_CTX_set_cert_verify_callback(context, native.hooks().verify, nil)
    end
    if decoded.systemCA then
        system_store = system_store or system_authorities.load(ca_paths)
        C.SSL_CTX_set1_cert_store(context, system_store)
    elseif decoded.ca then
        local store = C.SSL_CTX_get_cert_store(context)
        C.X509_STORE_set_flags(store, PARTIAL_CHAIN)
        each_certificate(ssl, decoded.ca, function(ca) return C.X509_STORE_add_cert(store, ca) end)
    end
    if decoded.chain then
        each_certificate(ssl, decoded.chain, function(certificate, i)
            return i == 0 and C.SSL_CTX_use_certificate(context, certificate)
                or C.SSL_CTX_ctrl(context, ADD_TO_CHAIN, 1, certificate)
        end)
        local key = assert(ssl.parse_pem_priv_key(decoded.key))
        assert(C.SSL_CTX_use_PrivateKey(context, key) == 1, "OpenSSL refuses the key")
    end
    return context
end

--- Make the build function of state:kind("setting").
-- @tparam table ssl ngx.ssl
-- @tparam string ca_paths see system_authorities.lua
-- @treturn function its values have context, server_name and names, as hooks.lua takes them
function _M.builder(ssl, ca_paths)
    return function(decoded)
        local ok, context = pcall(new_context, ssl, decoded, ca_paths)
        C.ERR_clear_error()
        if not ok then
            return nil, context
        end
        return {
            context = context, server_name = decoded.serverName,
            names = not decoded.unverified and (decoded.names or "") or nil,
        }
    end
end

return _M

--- Gives OpenSSL the keys of session tickets, which nginx can only read from files at a reload.
local ffi = require "ffi"
local handshake = require "headgate.ffi.handshake"
local native = require "headgate.ffi.native"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
long SSL_CTX_callback_ctrl(void *context, int command, void *callback);
int headgate_set_session_context(void *ssl, const char *context, unsigned int length)
    asm("SSL_set_session_id_context");
]])

local SET_TICKET_KEY_CALLBACK = 72
-- nginx derives its own from the default certificate, which each host makes for itself. Servers
-- that verify clients never get this one.
local CONTEXT = "headgate group"

--- It is copied to another Lua state (native.lua), so it has no upvalues.
local function callbacks(interface, exports)
    local ffi = require "ffi" -- luacheck: ignore 431
    local C = ffi.C -- luacheck: ignore 431
    jit.off()
    ffi.cdef(interface .. [[
    int RAND_bytes(void *to, int n);
    void *EVP_aes_256_cbc(void);
    void *EVP_sha256(void);
    int EVP_CipherInit_ex(void *context, void *cipher, void *engine, const char *key,
        const void *iv, int encrypt);
    int HMAC_Init_ex(void *context, const char *key, int length, void *digest, void *engine);
    ]])
    -- A key is a name, a key of AES and one of HMAC.
    local NAME, SECRET, IV = 16, 32, 16
    local FAILED, UNKNOWN, SEALED, OPENED_AND_RENEW = -1, 0, 1, 2
    local own, by_name

    exports = ffi.cast("headgate_tickets *", exports)

    exports.set = function(keys, bytes)
        by_name = {}
        for at = bytes - NAME - 2 * SECRET, 0, -NAME - 2 * SECRET do
            own = {
                name = ffi.string(keys + at, NAME), aes = ffi.string(keys + at + NAME, SECRET),
                hmac = ffi.string(keys + at + NAME + SECRET, SECRET),
            }
            by_name[own.name] = own
        end
    end

    exports.choose = ffi.cast("int (*)(void *, char *, void *, void *, void *, int)",
        function(_, name, iv, cipher, hmac, encrypt)
            local key = encrypt == 1 and own or by_name[ffi.string(name, NAME)]
            if not key then
                return UNKNOWN
            elseif encrypt == 1 then
                ffi.copy(name, key.name, NAME)
            end
            if encrypt == 1 and C.RAND_bytes(iv, IV) ~= 1
                or C.EVP_CipherInit_ex(cipher, C.EVP_aes_256_cbc(), nil, key.aes, iv, encrypt) ~= 1
                or C.HMAC_Init_ex(hmac, key.hmac, SECRET, C.EVP_sha256(), nil) ~= 1 then
                return FAILED
            end
            return encrypt == 1 and SEALED or OPENED_AND_RENEW
        end)
end

local loaded = native.loader(callbacks, "headgate_tickets")

--- Replace the keys of this worker.
-- @tparam string keys 80 bytes each. The first one seals.
function _M.set(keys)
    loaded().set(keys, #keys)
end

--- In the phase of the ClientHello, after set(): use the keys. If nginx does not look as expected,
-- it keeps its own.
function _M.use()
    local ssl = handshake.current()
    if ssl then
        C.SSL_CTX_callback_ctrl(C.SSL_get_SSL_CTX(ssl), SET_TICKET_KEY_CALLBACK, loaded().choose)
        C.headgate_set_session_context(ssl, CONTEXT, #CONTEXT)
    end
end

return _M

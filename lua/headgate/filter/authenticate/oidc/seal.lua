--- Seals tables with AES-256-GCM, so that a browser can carry them and neither read nor change
-- them. A sealed text is the base64url of a random nonce, the encrypted JSON and the tag.
local base64url = require "headgate.filter.authenticate.base64url"
local new_array = require "headgate.pdk.array"
local cjson = require "cjson.safe"
local ffi = require "ffi"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
void *EVP_CIPHER_CTX_new(void);
const void *EVP_aes_256_gcm(void);
int EVP_CipherInit_ex(void *context, const void *cipher, void *engine, const void *key,
    const void *nonce, int encrypt);
int EVP_CipherUpdate(void *context, void *out, int *written, const void *text, int length);
int EVP_CipherFinal_ex(void *context, void *out, int *written);
int EVP_CIPHER_CTX_ctrl(void *context, int command, int length, void *data);
int RAND_bytes(void *out, int length);
void ERR_clear_error(void);
]])

local KEY, NONCE, TAG = 32, 12, 16
local GET_TAG, SET_TAG = 0x10, 0x11
local DECRYPT, ENCRYPT = 0, 1
local MAX_SEALED = 16384

local written, tag = ffi.new("int[1]"), new_array("char[?]", TAG)
local context -- of this worker; nothing yields while it is in use

--- nginx would take an error that stays in OpenSSL's queue for one of a TLS connection.
local function must(ok)
    if not ok then
        C.ERR_clear_error()
        error("OpenSSL cannot seal or open a cookie", 0)
    end
end

local function random(n)
    local out = new_array("char[?]", n)
    must(C.RAND_bytes(out, n) == 1)
    return (ffi.string(out, n))
end

--- @treturn cdata the result, which is as long as the text. It is not authenticated yet
local function run(direction, key, nonce, bound, text)
    if not context then
        local made = C.EVP_CIPHER_CTX_new()
        must(made ~= nil
            and C.EVP_CipherInit_ex(made, C.EVP_aes_256_gcm(), nil, nil, nil, ENCRYPT) == 1)
        context = made
    end
    local out = new_array("char[?]", #text)
    must(#key == KEY and C.EVP_CipherInit_ex(context, nil, nil, key, nonce, direction) == 1
        and C.EVP_CipherUpdate(context, nil, written, bound, #bound) == 1
        and C.EVP_CipherUpdate(context, out, written, text, #text) == 1)
    return out
end

--- @treturn string n random bytes as base64url
function _M.random(n)
    return base64url.encode(random(n))
end

--- @tparam string key 32 bytes
-- @tparam string bound says what the text is for; it opens only with the same
function _M.close(key, bound, value)
    local nonce, text = random(NONCE), assert(cjson.encode(value))
    local out = run(ENCRYPT, key, nonce, bound, text)
    must(C.EVP_CipherFinal_ex(context, out, written) == 1
        and C.EVP_CIPHER_CTX_ctrl(context, GET_TAG, TAG, tag) == 1)
    return base64url.encode(nonce .. ffi.string(out, #text) .. ffi.string(tag, TAG))
end

--- @treturn table|nil nil unless close() has made the text with this key and bound
function _M.open(key, bound, sealed)
    local bytes = #sealed <= MAX_SEALED and base64url.decode(sealed)
    if not bytes or #bytes <= NONCE + TAG then
        return nil
    end
    local text = bytes:sub(NONCE + 1, -TAG - 1)
    local out = run(DECRYPT, key, bytes:sub(1, NONCE), bound, text)
    ffi.copy(tag, bytes:sub(-TAG), TAG)
    must(C.EVP_CIPHER_CTX_ctrl(context, SET_TAG, TAG, tag) == 1)
    if C.EVP_CipherFinal_ex(context, out, written) ~= 1 then
        C.ERR_clear_error()
        return nil
    end
    return (cjson.decode(ffi.string(out, #text)))
end

return _M

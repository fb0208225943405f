--- Turns JSON Web Keys (RFC 7517) into keys of OpenSSL, and checks signatures with them (RFC 7518).
-- A key decides which algorithms it serves. A token only chooses among those.
local base64url = require "headgate.filter.authenticate.base64url"
local crypto = require "headgate.pdk.crypto"
local ffi = require "ffi"

local C, char = ffi.C, string.char

local _M = {}

pcall(ffi.cdef, [[
void *d2i_PUBKEY(void *key, const unsigned char **der, long length);
void EVP_PKEY_free(void *key);
int RSA_pkey_ctx_ctrl(void *context, int operation, int command, int number, void *pointer);
void *EVP_MD_CTX_new(void);
void EVP_MD_CTX_free(void *context);
int EVP_DigestVerifyInit(void *context, void **key_context, const void *digest, void *engine,
    void *key);
int EVP_DigestVerify(void *context, const char *signature, size_t n, const char *text, size_t m);
]])

-- Package webkey has the same limits.
local MAX_KEYS, MIN_RSA_BYTES, MAX_RSA_BYTES = 32, 256, 1024
local ANY_OPERATION, SET_PADDING, SET_SALT_LENGTH, PSS, AS_DIGEST = -1, 0x1001, 0x1002, 6, -1
local SEQUENCE, INTEGER, BIT_STRING, OBJECT_ID = 0x30, 2, 3, 6

local ALGORITHMS = {
    EdDSA = { kty = "OKP", crv = "Ed25519" }, Ed25519 = { kty = "OKP", crv = "Ed25519" },
}
for bits, curve in pairs({ [256] = "P-256", [384] = "P-384", [512] = "P-521" }) do
    local digest = "sha" .. bits
    ALGORITHMS["RS" .. bits] = { kty = "RSA", digest = digest }
    ALGORITHMS["PS" .. bits] = { kty = "RSA", digest = digest, pss = true }
    ALGORITHMS["ES" .. bits] = { kty = "EC", digest = digest, crv = curve }
    ALGORITHMS["HS" .. bits] = { kty = "oct", digest = digest }
end

local RSA_ID, EC_ID, ED25519_ID = "\42\134\72\134\247\13\1\1\1", "\42\134\72\206\61\2\1", "+ep"
local CURVES = {
    ["P-256"] = { bytes = 32, id = "\42\134\72\206\61\3\1\7" },
    ["P-384"] = { bytes = 48, id = "\43\129\4\0\34" },
    ["P-521"] = { bytes = 66, id = "\43\129\4\0\35" },
}

local function der(tag, content)
    local n = #content
    local length = n < 0x80 and char(n) or n < 0x100 and char(0x81, n)
        or char(0x82, math.floor(n / 0x100), n % 0x100)
    return char(tag) .. length .. content
end

local function without_zeros(bytes)
    return bytes:match("^%z*(.*)$")
end

local function der_integer(bytes)
    bytes = without_zeros(bytes)
    return der(INTEGER, (bytes:byte() or 0x80) >= 0x80 and "\0" .. bytes or bytes)
end

--- A SubjectPublicKeyInfo (RFC 5280 section 4.1).
local function public_key(id, parameters, bytes)
    return der(SEQUENCE,
        der(SEQUENCE, der(OBJECT_ID, id) .. parameters) .. der(BIT_STRING, "\0" .. bytes))
end

local function bytes_of(value)
    return type(value) == "string" and base64url.decode(value:match("^[^=]*")) or ""
end

-- By kty: the key as DER and the length of its signatures, or nil.
local ENCODERS = {}

function ENCODERS.RSA(jwk)
    local n, e = without_zeros(bytes_of(jwk.n)), without_zeros(bytes_of(jwk.e))
    if #n >= MIN_RSA_BYTES and #n <= MAX_RSA_BYTES and #e <= 4 and e ~= "" and e ~= "\1" then
        return public_key(RSA_ID, "\5\0", der(SEQUENCE, der_integer(n) .. der_integer(e))), #n
    end
end

function ENCODERS.EC(jwk)
    local curve, x, y = CURVES[jwk.crv], bytes_of(jwk.x), bytes_of(jwk.y)
    if curve and #x == curve.bytes and #y == curve.bytes then
        return public_key(EC_ID, der(OBJECT_ID, curve.id), "\4" .. x .. y), 2 * curve.bytes
    end
end

function ENCODERS.OKP(jwk)
    local x = bytes_of(jwk.x)
    if jwk.crv == "Ed25519" and #x == 32 then
        return public_key(ED25519_ID, "", x), 64
    end
end

local function signs(jwk)
    local listed = jwk.key_ops == nil
    for _, operation in ipairs(type(jwk.key_ops) == "table" and jwk.key_ops or {}) do
        listed = listed or operation == "verify"
    end
    return listed and (jwk.use or "sig") == "sig" and (jwk.alg == nil or ALGORITHMS[jwk.alg])
end

local function read_key(jwk)
    if type(jwk) ~= "table" or not signs(jwk) then
        return nil
    end
    local key = { kty = jwk.kty, alg = jwk.alg, kid = jwk.kid ~= "" and jwk.kid or nil }
    if key.kty == "oct" then
        key.secret = bytes_of(jwk.k)
    elseif ENCODERS[key.kty] then
        key.der, key.signature_bytes = ENCODERS[key.kty](jwk)
        key.crv = key.kty ~= "RSA" and jwk.crv or nil
    end
    return (key.der or #(key.secret or "") >= 32) and key or nil
end

local function read_all(jwks, wanted)
    local keys = {}
    for _, jwk in ipairs(type(jwks) == "table" and jwks or {}) do
        local key = #keys < MAX_KEYS and read_key(jwk)
        keys[#keys + 1] = key and wanted(key) and key or nil
    end
    return keys
end

--- Read a list of JWKs, and leave out those that cannot check a signature.
function _M.pushed(jwks)
    return read_all(jwks, function() return true end)
end

--- The same for those that a provider publishes. Anybody could sign with a published secret.
function _M.published(jwks)
    return read_all(jwks, function(key) return not key.secret end)
end

--- Is this the name of an algorithm that is supported? "none" is not.
function _M.knows(alg)
    return ALGORITHMS[alg] ~= nil
end

--- May a key have signed a token with this header? Its alg must be known.
function _M.fits(key, header)
    local algorithm = ALGORITHMS[header.alg]
    return algorithm.kty == key.kty and algorithm.crv == key.crv
        and (key.alg == nil or key.alg == header.alg)
        and (key.kid == nil or header.kid == nil or key.kid == header.kid)
end

local from, key_context = ffi.new("const unsigned char *[1]"), ffi.new("void *[1]")

--- A key is loaded at its first use, which takes as long as six signatures.
local function loaded(key)
    if key.loaded == nil then
        from[0] = key.der
        local made = C.d2i_PUBKEY(nil, from, #key.der)
        key.loaded = made ~= nil and ffi.gc(made, C.EVP_PKEY_free)
    end
    return key.loaded
end

local function set(command, number)
    return C.RSA_pkey_ctx_ctrl(key_context[0], ANY_OPERATION, command, number, nil) > 0
end

local function verify_public(key, algorithm, text, signature)
    if key.kty == "EC" then
        local half = #signature / 2
        signature = der(SEQUENCE,
            der_integer(signature:sub(1, half)) .. der_integer(signature:sub(half + 1)))
    end
    local digest = algorithm.digest and crypto.named(algorithm.digest)
    local context = C.EVP_MD_CTX_new()
    local valid = context ~= nil and loaded(key)
        and C.EVP_DigestVerifyInit(context, key_context, digest, nil, key.loaded) == 1
        and (not algorithm.pss or set(SET_PADDING, PSS) and set(SET_SALT_LENGTH, AS_DIGEST))
        and C.EVP_DigestVerify(context, signature, #signature, text, #text) == 1
    C.EVP_MD_CTX_free(context)
    C.ERR_clear_error() -- or nginx reports the failure as one of the client's TLS connection
    return valid
end

--- Check a signature with a key that fits.
-- @treturn boolean
function _M.verify(key, alg, text, signature)
    local algorithm = ALGORITHMS[alg]
    if key.secret then
        return crypto.equal(crypto.hmac(algorithm.digest, key.secret, text), signature)
    end
    return #signature == key.signature_bytes and verify_public(key, algorithm, text, signature)
end

return _M

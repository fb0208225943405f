--- A fast HMAC-SHA1 (RFC 2104) for a fixed key. With ngx.hmac_sha1, OpenSSL 3 looks up the algorithm and hashes the key
-- for every message, which takes 16,000 instructions. ngx.hmac_sha1 also needs the message as a Lua string.
local bit = require "bit"
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"
local random = require "headgate.ffi.random"

local _M = {}

pcall(ffi.cdef, "int SHA1_Init(void *state);")
pcall(ffi.cdef, "int SHA1_Update(void *state, const void *text, size_t length);")
pcall(ffi.cdef, "int SHA1_Final(unsigned char *digest, void *state);")

local BLOCK_BYTES, DIGEST_BYTES = 64, 20
-- STATE is a 128-byte buffer for OpenSSL's SHA_CTX. A SHA_CTX has 96 bytes and no pointers, so it can be copied as plain bytes.
local STATE, STATE_BYTES = ffi.typeof("uint64_t[16]"), 128
local SELF_TEST_MESSAGE = ("probe"):rep(30)

--- RFC 2104 uses 0x36 as the inner pad and 0x5c as the outer pad.
local function hash_padded_key(crypto, key, pad)
    local state, block = STATE(), new_array("uint8_t[?]", BLOCK_BYTES)
    for i = 1, BLOCK_BYTES do
        block[i - 1] = bit.bxor(key:byte(i) or 0, pad)
    end
    crypto.SHA1_Init(state)
    crypto.SHA1_Update(state, block, BLOCK_BYTES)
    return state
end

-- An HMAC is SHA1(outer padded key, SHA1(inner padded key, text)). The padded keys never change, so they are hashed once here, and each
-- signature starts from copies of the two resulting states.
local function new_signer(crypto, key)
    local inner, outer = hash_padded_key(crypto, key, 0x36), hash_padded_key(crypto, key, 0x5c)
    local state, digest = STATE(), new_array("unsigned char[?]", DIGEST_BYTES)
    return function(text)
        ffi.copy(state, inner, STATE_BYTES)
        crypto.SHA1_Update(state, text, #text)
        crypto.SHA1_Final(digest, state)
        ffi.copy(state, outer, STATE_BYTES)
        crypto.SHA1_Update(state, digest, DIGEST_BYTES)
        crypto.SHA1_Final(digest, state)
        local hash = ffi.string(digest, DIGEST_BYTES) -- the variable avoids a tail call, which LuaJIT cannot compile
        return hash
    end
end

--- @tparam string key at most 64 bytes
-- @tparam function reference ngx.hmac_sha1. It is the fallback if OpenSSL lacks the deprecated SHA1_* functions,
--   or if they return a different result in a self-test.
-- @treturn function sign(text) returns the 20-byte HMAC of a string or a string.buffer
function _M.new(key, reference, crypto)
    local ok, sign = pcall(new_signer, crypto or ffi.C, key)
    if ok and select(2, pcall(sign, SELF_TEST_MESSAGE)) == reference(key, SELF_TEST_MESSAGE) then
        return sign
    end
    return function(text) return reference(key, tostring(text)) end
end

--- Like new(), with a random key that all workers share and that survives reloads. The first caller stores it in `dict` under `name`.
function _M.with_shared_key(dict, name, reference)
    local new_key = random.bytes(32)
    dict:safe_add(name, new_key)
    return _M.new(dict:get(name) or new_key, reference)
end

return _M

--- HMAC-SHA1 (RFC 2104) with a fixed key. ngx.hmac_sha1 has OpenSSL 3 look up the algorithm and
-- hash the key for each text, which takes 16,000 instructions, and it needs a Lua string.
local bit = require "bit"
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local _M = {}

pcall(ffi.cdef, "int SHA1_Init(void *state);")
pcall(ffi.cdef, "int SHA1_Update(void *state, const void *text, size_t length);")
pcall(ffi.cdef, "int SHA1_Final(unsigned char *digest, void *state);")

local BLOCK, DIGEST = 64, 20
-- Room for a SHA_CTX, which has 96 bytes and no pointers.
local STATE, STATE_BYTES = ffi.typeof("uint64_t[16]"), 128
local PROBE = ("probe"):rep(30)

--- The state of SHA-1 after the padded key.
local function keyed(crypto, key, pad)
    local state, block = STATE(), new_array("uint8_t[?]", BLOCK)
    for i = 1, BLOCK do
        block[i - 1] = bit.bxor(key:byte(i) or 0, pad)
    end
    crypto.SHA1_Init(state)
    crypto.SHA1_Update(state, block, BLOCK)
    return state
end

local function prepare(crypto, key)
    local inner, outer = keyed(crypto, key, 0x36), keyed(crypto, key, 0x5c)
    local state, digest = STATE(), new_array("unsigned char[?]", DIGEST)
    return function(text)
        ffi.copy(state, inner, STATE_BYTES)
        crypto.SHA1_Update(state, text, #text)
        crypto.SHA1_Final(digest, state)
        ffi.copy(state, outer, STATE_BYTES)
        crypto.SHA1_Update(state, digest, DIGEST)
        crypto.SHA1_Final(digest, state)
        local hash = ffi.string(digest, DIGEST)
        return hash
    end
end

--- @tparam string key at most 64 bytes
-- @tparam function reference ngx.hmac_sha1. It is used where OpenSSL lacks the functions, which are
--   deprecated, or where they give another result
-- @tparam userdata|nil crypto the functions of OpenSSL, if they are not those of the process
-- @treturn function function(text) gives 20 bytes; text is a string or a string.buffer
function _M.new(key, reference, crypto)
    local ok, sign = pcall(prepare, crypto or ffi.C, key)
    if ok and select(2, pcall(sign, PROBE)) == reference(key, PROBE) then
        return sign
    end
    return function(text) return reference(key, tostring(text)) end
end

return _M

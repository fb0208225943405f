local buffer = require "string.buffer"
local ffi = require "ffi"
local hmac = require "headgate.ffi.hmac"

pcall(ffi.cdef, [[
void *EVP_sha1(void);
const char *HMAC(void *md, const char *key, int n, const char *text, size_t m, char *out, void *o);
]])

describe("the keyed hash", function()
    local crypto, KEY, asked = ffi.load("libcrypto.so.3"), ("k\0"):rep(16), 0
    local function reference(key, text)
        asked = asked + 1
        local out = ffi.new("char[64]")
        crypto.HMAC(crypto.EVP_sha1(), key, #key, text, #text, out, nil)
        return ffi.string(out, 20)
    end

    it("is that of OpenSSL's HMAC, for strings and buffers", function()
        local sign, out = hmac.new(KEY, reference, crypto), buffer.new()
        asked = 0
        for n = 0, 299 do
            local text = ("a\0b"):rep(n):sub(1, n)
            local want = reference(KEY, text)
            assert.same({ want, want }, { sign(text), sign(out:reset():put(text)) })
        end
        assert.equal(300, asked)
    end)

    it("comes from the reference where the functions are missing or differ", function()
        local function nothing() end
        for _, other in ipairs({
            {}, { SHA1_Init = nothing, SHA1_Update = nothing, SHA1_Final = nothing },
        }) do
            local sign = hmac.new(KEY, reference, other)
            assert.equal(reference(KEY, "a"), sign(buffer.new():put("a")))
        end
    end)
end)

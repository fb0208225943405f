--- Makes request IDs of 32 hexadecimal digits, like nginx's $request_id but at a tenth of the cost:
-- nginx asks OpenSSL for 16 random bytes each time. The second half identifies the worker. The
-- first is a counter with mixed bits, so that IDs are unique and evenly distributed.
local bit = require "bit"
local buffer = require "string.buffer"
local ffi = require "ffi"

local bxor, rshift = bit.bxor, bit.rshift

local _M = {}

pcall(ffi.cdef, "unsigned char *ngx_hex_dump(unsigned char *to, unsigned char *from, size_t n);")

local BYTES = 16
-- SplitMix64 (Steele, Lea, Flood 2014): each number of 64 bits stands for exactly one other.
local STEP = 0x9e3779b97f4a7c15ULL
local MIX1, MIX2 = 0xbf58476d1ce4e5b9ULL, 0x94d049bb133111ebULL

local function mix(n)
    n = bxor(n, rshift(n, 30)) * MIX1
    n = bxor(n, rshift(n, 27)) * MIX2
    n = bxor(n, rshift(n, 31)) -- not a tail call: see variable.lua
    return n
end
_M.mix = mix

--- @tparam table o set: see variable.lua; nginx: its functions (ffi.C)
-- @treturn table seed(bytes), to be called once by each worker with 16 random bytes; set(), gives
--   the current request an ID, in $hg_id
function _M.new(o)
    local C = o.nginx
    local count = ffi.new("uint64_t[1]")
    local id, digits = ffi.new("uint64_t[2]"), buffer.new()
    local raw = ffi.cast("unsigned char *", id)

    local function seed(bytes)
        ffi.copy(id, bytes, BYTES)
        count[0] = id[0]
    end

    local function set()
        count[0] = count[0] + STEP
        id[0] = mix(count[0])
        C.ngx_hex_dump((digits:reset():reserve(2 * BYTES)), raw, BYTES)
        o.set("hg_id", digits:commit(2 * BYTES), true) -- a snippet may route a request again
    end

    return { seed = seed, set = set }
end

return _M

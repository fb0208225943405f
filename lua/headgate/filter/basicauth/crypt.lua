--- Hashes a password with the function behind nginx's auth_basic, so that the same htpasswd files
-- work. It runs in a thread with a Lua state of its own (see hasher.lua), and touches no request.
local ffi = require "ffi"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
void *ngx_create_pool(size_t size, void *log);
void ngx_destroy_pool(void *pool);
intptr_t ngx_crypt(void *pool, const char *key, const char *salt, const char **encrypted);
]])

local POOL_BYTES = 4096
-- An ngx_log_t of level 0, which logs nothing.
local silent = ffi.new("uintptr_t[32]")

--- @tparam string password without a zero byte
-- @tparam string stored a hash, which names algorithm and salt
-- @treturn string the hash of the password in the same form; "" if there is none
function _M.hash(password, stored)
    local pool = C.ngx_create_pool(POOL_BYTES, silent)
    assert(pool ~= nil, "no memory")
    local out = ffi.new("const char *[1]")
    local hash = C.ngx_crypt(pool, password, stored, out) == 0 and ffi.string(out[0]) or ""
    C.ngx_destroy_pool(pool)
    return hash
end

return _M

--- Hashes a password with ngx_crypt, the function that nginx's auth_basic uses, so that the same htpasswd files work. This module runs
-- in a thread with a separate Lua state (see basic.lua), so it must not access the request.
local ffi = require "ffi"

local C = ffi.C

local _M = {}

pcall(ffi.cdef, [[
void *ngx_create_pool(size_t size, void *log);
void ngx_destroy_pool(void *pool);
intptr_t ngx_crypt(void *pool, const char *key, const char *salt, const char **encrypted);
]])

local NGX_OK = 0
local POOL_BYTES = 4096
-- A pool needs an ngx_log_t. This zeroed array is large enough to act as one, and its log level of 0 means that nothing is logged.
local silent_log = ffi.new("uintptr_t[32]")

--- @tparam string password must not contain a NUL byte
-- @tparam string stored the hash from the htpasswd file, which supplies the algorithm and the salt
-- @treturn string the password's hash in the same format; "" if hashing failed
function _M.hash(password, stored)
    local pool = C.ngx_create_pool(POOL_BYTES, silent_log)
    assert(pool ~= nil, "no memory")
    local out = ffi.new("const char *[1]")
    local status = C.ngx_crypt(pool, password, stored, out)
    local hash = status == NGX_OK and ffi.string(out[0]) or ""
    C.ngx_destroy_pool(pool)
    return hash
end

return _M

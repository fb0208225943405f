--- Runs hooks.lua in a Lua state of its own. LuaJIT runs a callback on the coroutine that has used
-- the FFI last, which in the state of the phases may be suspended or freed. This one has no others.
local ffi = require "ffi"
local hooks = require "headgate.ffi.hooks"
local structures = require "headgate.ffi.structures"

local C = ffi.C

local _M = {}

local INTERFACE = [[
typedef struct {
    bool (*begin_try)(void *request, double ms, const char *codes, void *context,
        const char *server_name, const char *names);
    bool (*drop_errors)(void *request);
    void (*lift_deadline)(void *request);
    int (*dropped)(void *request);
    void *verify, *tolerate;
} headgate_hooks;
]]

pcall(ffi.cdef, INTERFACE .. [[
void *luaL_newstate(void);
void luaL_openlibs(void *state);
int luaL_loadbuffer(void *state, const char *code, size_t size, const char *name);
void lua_pushstring(void *state, const char *text);
void lua_pushnumber(void *state, double number);
int lua_pcall(void *state, int arguments, int results, int handler);
const char *lua_tolstring(void *state, int index, size_t *length);
]])

local loaded, failure

local function load()
    local state, code, made = C.luaL_newstate(), string.dump(hooks), ffi.new("headgate_hooks")
    assert(state ~= nil, "out of memory")
    C.luaL_openlibs(state)
    assert(C.luaL_loadbuffer(state, code, #code, "hooks") == 0, "out of memory")
    C.lua_pushstring(state, structures .. INTERFACE)
    C.lua_pushnumber(state, tonumber(ffi.cast("uintptr_t", ffi.cast("void *", made))))
    if C.lua_pcall(state, 2, 0, 0) ~= 0 then
        failure = ffi.string(C.lua_tolstring(state, -1, nil))
        return nil
    end
    return made
end

--- The functions of hooks.lua. They are loaded by the first call, and last as long as the worker.
function _M.hooks()
    loaded = loaded or not failure and load()
    if not loaded then
        error("this build of nginx is not supported: " .. failure, 0)
    end
    return loaded
end

return _M

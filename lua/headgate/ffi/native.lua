--- Runs callbacks in Lua states of their own. LuaJIT runs a callback on the coroutine that has used
-- the FFI last, which in the state of the phases may be suspended or freed. These have no others.
local ffi = require "ffi"
local hooks = require "headgate.ffi.hooks"
require "headgate.ffi.layout" -- declares the structures that INTERFACE uses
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
typedef struct { void (*set)(const char *keys, int bytes); void *choose; } headgate_tickets;
typedef struct {
    int (*install)(headgate_table_shape *shape, const char *trusted);
    void (*schedule)(void);
    int closed;
} headgate_reclaim;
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

--- @tparam function define function(declarations, address) fills the structure at the address
-- @tparam string structure its name in INTERFACE
-- @tparam function ... helpers are copied as well, and become further arguments of define
-- @treturn function gives the structure. The first call fills it, and it lasts as long as the
--   worker.
function _M.loader(define, structure, ...)
    local helpers = { ... }
    local loaded, failure

    local function load()
        local state, code, made = C.luaL_newstate(), string.dump(define), ffi.new(structure)
        assert(state ~= nil, "out of memory")
        C.luaL_openlibs(state)
        assert(C.luaL_loadbuffer(state, code, #code, structure) == 0, "out of memory")
        C.lua_pushstring(state, structures .. INTERFACE)
        C.lua_pushnumber(state, tonumber(ffi.cast("uintptr_t", ffi.cast("void *", made))))
        for _, helper in ipairs(helpers) do
            code = string.dump(helper)
            assert(C.luaL_loadbuffer(state, code, #code, structure) == 0, "out of memory")
        end
        if C.lua_pcall(state, 2 + #helpers, 0, 0) ~= 0 then
            failure = ffi.string(C.lua_tolstring(state, -1, nil))
            return nil
        end
        return made
    end

    return function()
        loaded = loaded or not failure and load()
        if not loaded then
            error("this build of nginx is not supported: " .. failure, 0)
        end
        return loaded
    end
end

--- The functions of hooks.lua.
_M.hooks = _M.loader(hooks, "headgate_hooks")

return _M

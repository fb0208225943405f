--- Creates separate Lua states for the Lua callbacks that nginx and OpenSSL call as C functions.
--
-- LuaJIT runs a callback on the coroutine that last used the FFI. In nginx's main Lua state, that coroutine belongs to some request
-- and may be suspended or already freed. A separate state has only its main coroutine, so callbacks are safe there.
local ffi = require "ffi"
local hooks = require "headgate.ffi.hooks"
require "headgate.ffi.layout" -- declares the structures that INTERFACE uses
local nginx_declarations = require "headgate.ffi.structures"
local find_upstream_handlers = require "headgate.ffi.upstream_handlers"

local C = ffi.C

local _M = {}

-- Each struct holds the function pointers that one separate state exports to the main state.
local INTERFACE = [[
typedef struct {
    bool (*begin_try)(void *request, double ms, const char *codes, void *context,
        const char *server_name, const char *names);
    bool (*drop_errors)(void *request);
    bool (*watch_revalidation)(void *request);
    const char *(*revalidation_control)(void *request);
    void (*lift_deadline)(void *request);
    int (*dropped)(void *request);
    void *verify, *accept_any_certificate;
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

--- Return a function that lazily loads code into a new Lua state. The code is copied as bytecode, so it cannot have upvalues.
-- @tparam function init_exports is called in the new state as init_exports(declarations, address). It must pass the declarations to
--   ffi.cdef, and fill the struct at `address` with its function pointers.
-- @tparam function ... helper functions, which are also copied and are passed to init_exports as extra arguments
-- @treturn function returns the filled struct. The first call creates the state, which lives as long as the worker.
function _M.loader(init_exports, exports_type, ...)
    local helpers = { ... }
    local loaded, failure

    local function load()
        local state = C.luaL_newstate()
        local code = string.dump(init_exports)
        local exports = ffi.new(exports_type)
        assert(state ~= nil, "out of memory")
        C.luaL_openlibs(state)
        assert(C.luaL_loadbuffer(state, code, #code, exports_type) == 0, "out of memory")
        C.lua_pushstring(state, nginx_declarations .. INTERFACE)
        local exports_address = ffi.cast("uintptr_t", ffi.cast("void *", exports))
        C.lua_pushnumber(state, tonumber(exports_address))
        for _, helper in ipairs(helpers) do
            code = string.dump(helper)
            assert(C.luaL_loadbuffer(state, code, #code, exports_type) == 0, "out of memory")
        end
        local argument_count = 2 + #helpers
        local result_count, no_error_handler = 0, 0
        if C.lua_pcall(state, argument_count, result_count, no_error_handler) ~= 0 then
            failure = ffi.string(C.lua_tolstring(state, -1, nil))
            return nil
        end
        return exports
    end

    return function()
        if not loaded and not failure then
            loaded = load()
        end
        if not loaded then
            error("this build of nginx is not supported: " .. failure, 0)
        end
        return loaded
    end
end

_M.hooks = _M.loader(hooks, "headgate_hooks", find_upstream_handlers)

return _M

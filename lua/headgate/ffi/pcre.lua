--- Compiles and runs regexes with the library of nginx's Lua module, which is PCRE or PCRE2. Unlike
-- ngx.re it can stop a run at a callout (pcrecallout(3)). lua-resty-core declares the module's
-- functions, and the rest is the library's public interface.
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local bor, find, tonumber = bit.bor, string.find, tonumber

local _M = {}

ffi.cdef [[
typedef int (*headgate_callout)(void);
extern headgate_callout pcre_callout;

void *pcre2_match_context_create_8(void *memory);
int pcre2_set_callout_8(void *context, headgate_callout callout, void *data);
void *pcre2_jit_stack_create_8(size_t least, size_t most, void *memory);
void pcre2_jit_stack_assign_8(void *context, void *callback, void *stack);
void *pcre2_match_data_create_8(uint32_t pairs, void *memory);
void pcre2_match_data_free_8(void *found);
intptr_t *pcre2_get_ovector_pointer_8(void *found);
int pcre2_match_8(void *regex, const unsigned char *subject, size_t length, size_t start,
    uint32_t options, void *found, void *context);
]]

_M.NO_MATCH = -1
-- The steps are used up, in PCRE and in PCRE2. Neither gives the other's number for plain bytes.
_M.MATCH_LIMIT, _M.MATCH_LIMIT_2 = -8, -47
-- Any other negative answer of a callout ends the run, and is its result.
local STOPPED = -1000
_M.STOPPED = STOPPED

--- For the stack of the JIT. With callouts, a repeated group needs nearly twice as much of it.
_M.STACK_BYTES = 128 * 1024

local JIT = 4
local ERROR_BYTES = 256
-- By the letters of ngx.re. "C" puts a callout before each item of the pattern.
local OPTIONS = { a = 0x10, i = 0x1, m = 0x2, s = 0x4, C = 0x4000 }
local OPTIONS_2 = { a = 0x80000000, i = 0x8, m = 0x400, s = 0x20, C = 0x4 }

--- PCRE has one callout for the process, which no other run may meet.
local function watcher(C, callout)
    return function(regex, data, length)
        C.pcre_callout = callout
        local count = C.ngx_http_lua_ffi_exec_regex(regex, 0, data, length, 0)
        C.pcre_callout = nil
        return count
    end
end

--- PCRE2 takes the callout from a context, and the module does not expose its own.
local function watcher_2(C, callout)
    local context = C.pcre2_match_context_create_8(nil)
    C.pcre2_set_callout_8(context, callout, nil)
    C.pcre2_jit_stack_assign_8(context, nil,
        C.pcre2_jit_stack_create_8(_M.STACK_BYTES, _M.STACK_BYTES, nil))
    return function(regex, data, length)
        local found = C.pcre2_match_data_create_8(regex.ncaptures + 1, nil)
        local count = C.pcre2_match_8(regex.regex, data, length, 0, 0, found, context)
        for i = 0, 2 * count - 1 do
            regex.captures[i] = C.pcre2_get_ovector_pointer_8(found)[i]
        end
        C.pcre2_match_data_free_8(found)
        return count
    end
end

--- @tparam table o nginx: its functions (ffi.C); go_on: function() is asked at each callout of
--   watch, and must not raise an error
-- @treturn table compile(pattern, options) gives a regex, or nil and an error; run and
--   watch(regex, data, length) give what pcre_exec() does, and fill regex.captures
function _M.new(o)
    local C, go_on = o.nginx, o.go_on
    local is_2 = tonumber(ffi.string(C.ngx_http_lua_ffi_pcre_version()):match("^%d+")) >= 10
    local callout = ffi.cast("headgate_callout", function() return go_on() and 0 or STOPPED end)
    local message = new_array("unsigned char[?]", ERROR_BYTES)
    local self = { watch = (is_2 and watcher_2 or watcher)(C, callout) }
    jit.off(self.watch) -- C may not call back into Lua from compiled code

    function self.compile(pattern, options)
        local bits = 0
        for letter, value in pairs(is_2 and OPTIONS_2 or OPTIONS) do
            bits = find(options, letter, 1, true) and bor(bits, value) or bits
        end
        local regex = C.ngx_http_lua_ffi_compile_regex(pattern, #pattern,
            find(options, "j", 1, true) and JIT or 0, bits, message, ERROR_BYTES)
        if regex == nil then
            return nil, ffi.string(message)
        end
        return ffi.gc(regex, C.ngx_http_lua_ffi_destroy_regex)
    end

    function self.run(regex, data, length)
        local count = C.ngx_http_lua_ffi_exec_regex(regex, 0, data, length, 0)
        return count
    end

    return self
end

return _M

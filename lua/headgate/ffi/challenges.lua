--- Works around a fault of lua-nginx-module before 0.10.31, which Debian 12 and 13 have.
--
-- A request has a pointer to its WWW-Authenticate line, and those modules overwrite that line when
-- they should add another. The challenges cannot be joined, because browsers read only one from
-- each line. Without the pointer, which only nginx's "satisfy any" reads, the module treats the
-- header like any other.
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"
require "headgate.ffi.unbuffered" -- declares headgate_header_line

local _M = {}

pcall(ffi.cdef, [[
typedef struct { size_t length; const char *data; } headgate_header_text;
intptr_t ngx_http_lua_set_output_header(void *request, void *context, headgate_header_text name,
    headgate_header_text value, unsigned replace);
]])

local FIXED_IN = 10031
local NAME, VALUE = "WWW-Authenticate", "probe"
-- More words than ngx_http_request_t has.
local REQUEST_WORDS = 256
local WORDS = ffi.typeof("void **")

-- Which word of a request is the pointer; nil if it must not be written.
local pointer_word

--- Find the pointer when a worker starts. This builds a dummy request in which each word points to
-- a different header line, lets the module set the header, and sees which line has changed.
-- @param request the stand-in request, whose declared fields layout.lua has checked; or false
-- @treturn boolean false if a response cannot have several challenges
function _M.check(request)
    if ngx.config.ngx_lua_version >= FIXED_IN then
        return true
    elseif not request then
        return false
    end
    local dummy = new_array("void *[?]", REQUEST_WORDS)
    local lines = new_array("headgate_header_line[?]", REQUEST_WORDS)
    for word = 0, REQUEST_WORDS - 1 do
        dummy[word] = lines + word
    end
    ffi.copy(dummy, request, ffi.sizeof("headgate_request")) -- for the module's settings and pool
    ffi.C.ngx_http_lua_set_output_header(dummy, nil, ffi.new("headgate_header_text", #NAME, NAME),
        ffi.new("headgate_header_text", #VALUE, VALUE), 1)
    for word = 0, REQUEST_WORDS - 1 do
        if lines[word].value_length == #VALUE and dummy[word] == lines + word then
            pointer_word = word
        end
    end
    return pointer_word ~= nil
end

--- Clear the pointer of a request, if this module needs that.
function _M.forget_line(request)
    if pointer_word then
        ffi.cast(WORDS, request)[pointer_word] = nil
    end
end

return _M

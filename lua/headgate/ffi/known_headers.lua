--- Reaches two request headers through the pointers that nginx keeps to them. That costs a few instructions, whereas a search of the
-- headers costs hundreds. The Lua module updates these pointers when a filter changes a header.
local ffi = require "ffi"

require "headgate.ffi.unbuffered" -- declares headgate_header_line

local C, cast, tonumber = ffi.C, ffi.cast, tonumber

local _M = {}

pcall(ffi.cdef, [[
/* ngx_http_header_t. The offset counts from the start of ngx_http_headers_in_t. */
typedef struct { size_t name_length; const char *name; uintptr_t offset; void *handler; } headgate_known_header;
extern headgate_known_header headgate_known_headers[] __asm__("ngx_http_headers_in");
intptr_t ngx_http_auth_basic_user(void *request);
]])

local LINES, BYTES = ffi.typeof("headgate_header_line **"), ffi.typeof("const unsigned char *")
local WORD_BYTES = ffi.sizeof(LINES)
local SAMPLE = "Basic YTpi"

-- The indexes of the pointers in ngx_http_request_t, in words. They are false until check() has verified them.
local authorization_word, accept_encoding_word = false, false

-- The headers directly follow the last field that headgate_request declares.
local function word_of(name)
    local known = cast("headgate_known_header *", C.headgate_known_headers)
    while known.name_length > 0 do
        if ffi.string(known.name, known.name_length) == name then
            return (ffi.sizeof("headgate_request") + tonumber(known.offset)) / WORD_BYTES
        end
        known = known + 1
    end
    return false
end

--- Store a sample password at the expected place, and see whether nginx finds it there.
-- @param request the fake request of the init_worker phase
function _M.check(request)
    local word, lines = word_of("Authorization"), cast(LINES, request)
    if not word or lines[word] ~= nil then
        return false
    end
    local sample = ffi.new("headgate_header_line", { value_length = #SAMPLE, value = SAMPLE })
    lines[word] = sample
    local is_found = C.ngx_http_auth_basic_user(request) == 0
    lines[word] = nil
    if is_found and sample.value_length == #SAMPLE then -- Reading the sample keeps it from the garbage collector until here.
        authorization_word, accept_encoding_word = word, word_of("Accept-Encoding")
    end
    return authorization_word ~= false
end

local function pointer_and_length(data, length)
    return { data, length }
end

--- @tparam table deps
--   get_request   from resty.core.base
--   find          searches the headers, if the pointers are not where we expect them; see header_list.lua
--   clear_header  ngx.req.clear_header
function _M.new(deps)
    local get_request = deps.get_request
    local self = {}

    --- @return a pointer to the value of Authorization, and its length, which is 0 without that header
    function self.authorization()
        if not authorization_word then
            local value = deps.find("authorization", pointer_and_length) or pointer_and_length(nil, 0)
            return value[1], value[2]
        end
        local line = cast(LINES, get_request())[authorization_word]
        if line == nil then
            return nil, 0
        end
        return cast(BYTES, line.value), tonumber(line.value_length)
    end

    --- Keep gzip and Brotli from seeing Accept-Encoding. The header stays in the request's list, from which the cache computes the variant
    -- of a response with Vary. Without it, the cache would store the response where no later request finds it.
    function self.hide_accept_encoding()
        if accept_encoding_word then
            cast(LINES, get_request())[accept_encoding_word] = nil
        else
            deps.clear_header("Accept-Encoding")
        end
    end

    return self
end

return _M

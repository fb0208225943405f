--- Lists the headers of the current request without making Lua strings or a table of them, in a way
-- that LuaJIT compiles (see variable.lua).
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local cast, floor, WORDS = ffi.cast, math.floor, ffi.typeof("const int *")
local BYTES = ffi.typeof("unsigned char *") -- a span cannot hold a pointer to const

local _M = {}

pcall(ffi.cdef, "const int *wmemchr(const void *words, int wanted, size_t count);")
pcall(ffi.cdef, "int memcmp(const void *a, const void *b, size_t length);")

--- @tparam table o get_request: of resty.core.base; nginx: its functions, as resty.core.request
--   declares them
-- @treturn table list(raw) gives a C array of the headers, which is valid until the next call, and
--   its length; the keys are in lower case unless raw. may_have(name) is false only if the header
--   is absent. find(name) gives the first value of a header or nil, and how often it was sent
function _M.new(o)
    local get_request, C = o.get_request, o.nginx
    local room, truncated = 64, ffi.new("int[1]")
    local headers = new_array("ngx_http_lua_ffi_table_elt_t[?]", room)
    local words = ffi.sizeof("ngx_http_lua_ffi_table_elt_t") / ffi.sizeof("int")

    local function list(raw)
        local request = get_request()
        local n = C.ngx_http_lua_ffi_req_get_headers_count(request, 0, truncated)
        if n > room then
            room = 2 * n
            headers = new_array("ngx_http_lua_ffi_table_elt_t[?]", room)
        end
        raw = raw and 1 or 0
        if n <= 0 or C.ngx_http_lua_ffi_req_get_headers(request, headers, n, raw) ~= 0 then
            n = 0
        end
        return headers, n
    end

    -- Looks for the length of the name. That costs a quarter of reading an absent $http_ variable,
    -- and needs no loop of Lua, which would cut the trace of the phase in two.
    local function may_have(name)
        local all, n = list()
        local first = cast(WORDS, all)
        local found = C.wmemchr(first, #name, n * words)
        if found ~= nil and (found - first) % words ~= 0 then -- the length of a value
            found = C.wmemchr(found + 1, #name, n * words - (found + 1 - first))
        end
        return found ~= nil
    end

    --- Go on with the search at a position, in the same way.
    local function search(name, n, from, first, count)
        local start = cast(WORDS, headers)
        local found = C.wmemchr(start + from * words, #name, (n - from) * words)
        if found == nil then
            return first, count
        end
        local word = tonumber(found - start)
        local i = floor(word / words)
        if word == i * words and C.memcmp(headers[i].key.data, name, #name) == 0 then
            first, count = first or i, count + 1
        end
        return search(name, n, i + 1, first, count)
    end

    -- $http_ variables hide that a header was sent twice, and take "_" for "-".
    -- make may be span.of, where a text will do in place of a string.
    local function find(name, make)
        local _, n = list()
        local first, count = search(name, n, 0, nil, 0)
        local value = first and headers[first].value
        return value and (make or ffi.string)(cast(BYTES, value.data), value.len), count
    end

    return { list = list, may_have = may_have, find = find }
end

return _M

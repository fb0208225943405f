--- Reads the headers of the current request without allocating Lua strings or tables, in a way that LuaJIT can compile.
--
-- nginx fills a C array with one entry per header, and each entry begins with the length of the header's name. To find a header,
-- we treat the array as a list of ints ("words") and let C's wmemchr search for that length. A Lua loop would split the JIT trace.
-- For example, to find "cookie", wmemchr looks for the int 6. A hit counts only if it is at the start of an entry, because the length
-- of a value may be 6 too.
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"

local cast, floor = ffi.cast, math.floor
local WORDS = ffi.typeof("const int *")
local BYTES = ffi.typeof("unsigned char *") -- not const, because a span (a pointer with a length) cannot hold that

local _M = {}

pcall(ffi.cdef, "const int *wmemchr(const void *words, int wanted, size_t count);")
pcall(ffi.cdef, "int memcmp(const void *a, const void *b, size_t length);")

--- Create a header reader.
-- @tparam table deps
--   get_request  returns the current request; from resty.core.base
--   nginx        the C functions of nginx, as resty.core.request declares them
-- @treturn table with these functions:
--   list(raw)       returns a C array of the headers, which is valid until the next call, and its length.
--                   Header names are in lower case unless raw is true.
--   may_have(name)  returns false only if the header is certainly absent
--   find(name)      returns the first value of a header or nil, and how often the header was sent
function _M.new(deps)
    local get_request, C = deps.get_request, deps.nginx
    local truncated = ffi.new("int[1]") -- nginx requires this output argument, but we ignore it
    -- All requests reuse the array `headers`, which grows on demand.
    local capacity = 64
    local headers = new_array("ngx_http_lua_ffi_table_elt_t[?]", capacity)
    local words_per_header = ffi.sizeof("ngx_http_lua_ffi_table_elt_t") / ffi.sizeof("int")

    local function list(raw)
        local request = get_request()
        local header_count = C.ngx_http_lua_ffi_req_get_headers_count(request, 0, truncated) -- 0: no limit on the number of headers
        if header_count > capacity then
            capacity = 2 * header_count
            headers = new_array("ngx_http_lua_ffi_table_elt_t[?]", capacity)
        end
        raw = raw and 1 or 0 -- the C function takes an int, and returns 0 on success
        if header_count <= 0 or C.ngx_http_lua_ffi_req_get_headers(request, headers, header_count, raw) ~= 0 then
            header_count = 0
        end
        return headers, header_count
    end

    -- Compares only the length of the name. That costs a quarter as much as reading an absent $http_ variable.
    local function may_have(name)
        local entries, header_count = list()
        local first = cast(WORDS, entries)
        local found = C.wmemchr(first, #name, header_count * words_per_header)
        -- A match that is not the first word of an entry is something else, such as the length of a value, so search on.
        -- One more search is enough, because this function is allowed to return true for an absent header.
        if found ~= nil and (found - first) % words_per_header ~= 0 then
            local words_left = header_count * words_per_header - (found + 1 - first)
            found = C.wmemchr(found + 1, #name, words_left)
        end
        return found ~= nil
    end

    --- Search the headers from index `from` on. Returns the index of the first match and the number of matches.
    -- It calls itself in place of a loop. The arguments `first` and `count` carry the results so far, and start as nil and 0.
    local function search(name, header_count, from, first, count)
        local start = cast(WORDS, headers)
        local found = C.wmemchr(start + from * words_per_header, #name, (header_count - from) * words_per_header)
        if found == nil then
            return first, count
        end
        local word = tonumber(found - start)
        local i = floor(word / words_per_header)
        -- The match counts only if it is the first word of entry i, which is the length of the name, and if the name is equal too.
        if word == i * words_per_header and C.memcmp(headers[i].key.data, name, #name) == 0 then
            first = first or i
            count = count + 1
        end
        return search(name, header_count, i + 1, first, count)
    end

    -- The $http_ variables are no substitute: they hide that a header was sent twice, and do not distinguish "_" from "-".
    -- make_value(pointer, length) builds the result. The default is ffi.string; pass span.of to avoid creating a Lua string.
    local function find(name, make_value)
        local _, header_count = list()
        local first, count = search(name, header_count, 0, nil, 0)
        if not first then
            return nil, count
        end
        local value = headers[first].value
        make_value = make_value or ffi.string
        return make_value(cast(BYTES, value.data), value.len), count
    end

    return { list = list, may_have = may_have, find = find }
end

return _M

--- Reads the parameters of the query as ngx.req.get_uri_args does, through the same functions, but
-- as texts (span.lua).
local buffer = require "string.buffer"
local ffi = require "ffi"

local span = require "headgate.ffi.span"

local _M = {}

--- @tparam table o get_request: of resty.core.base; nginx: its functions (ffi.C)
-- @treturn function function(wanted) gives the first value of each name, which lasts until the next
--   call. Of long names it has only the wanted one
function _M.reader(o)
    local get_request, C = o.get_request, o.nginx
    local LIST = ffi.typeof("ngx_http_lua_ffi_table_elt_t *")
    local BYTES = ffi.typeof("unsigned char *")
    local ENTRY = ffi.sizeof("ngx_http_lua_ffi_table_elt_t")
    local room, truncated = buffer.new(), ffi.new("int[1]")

    return function(wanted)
        local request, values = get_request(), {}
        -- No limit: a client could hide a parameter behind it.
        local most = C.ngx_http_lua_ffi_req_get_uri_args_count(request, 0, truncated)
        if most <= 0 then
            return values
        end
        local length = tonumber(C.ngx_http_lua_ffi_req_get_querystring_len(request))
        local memory = room:reserve(most * ENTRY + length)
        local list, decoded = ffi.cast(LIST, memory), memory + most * ENTRY
        local count = C.ngx_http_lua_ffi_req_get_uri_args(request, decoded, list, most)
        for i = count - 1, 0, -1 do
            local key, value = list[i].key, list[i].value
            local name = span.of(ffi.cast(BYTES, key.data), key.len)
            if key.len < span.LONG or name == wanted then
                values[key.len < span.LONG and name or wanted] =
                    value.len > 0 and span.of(ffi.cast(BYTES, value.data), value.len) or ""
            end
        end
        return values
    end
end

return _M

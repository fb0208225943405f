--- A faster replacement for ngx.var. LuaJIT can compile these functions, and they hash the name of a variable only once.
--
-- The function behind ngx.var ends in a tail call, which LuaJIT cannot compile when a trace starts there. After some attempts,
-- LuaJIT blacklists that function and its callers. A request then costs 1.36 times the CPU of a static nginx, instead of 1.16 times.
-- For the same reason, hot functions write `local n = tonumber(x); return n` instead of `return tonumber(x)`.
local bit = require "bit"
local ffi = require "ffi"
local clear_table = require "table.clear"

local span = require "headgate.ffi.span"

local band, tonumber = bit.band, tonumber
local ffi_string = ffi.string

local _M = {}

-- headgate_name is an ngx_str_t, followed by the hash of the name and by the variable's index (-1 if it has no index).
-- headgate_value is ngx_http_variable_value_t. Its field `bits` holds a 28-bit length and four flags. We mask them by hand,
-- because LuaJIT does not compile access to bit-fields.
pcall(ffi.cdef, [[
typedef struct { size_t length; const char *text; uintptr_t hash; int index; } headgate_name;
typedef struct { uint32_t bits; unsigned char *data; } headgate_value;
headgate_value *ngx_http_get_variable(void *request, headgate_name *name, uintptr_t hash);
headgate_value *ngx_http_get_flushed_variable(void *request, uintptr_t index);
extern headgate_value ngx_http_variable_true_value;
uintptr_t ngx_hash_key(const char *text, size_t length);
intptr_t ngx_atoi(unsigned char *line, size_t n);
intptr_t ngx_atofp(unsigned char *line, size_t n, size_t point);
]])
-- Masks for headgate_value.bits.
local LENGTH, VALID, NOT_CACHEABLE, NOT_FOUND = 0x0fffffff, 0x10000000, 0x20000000, 0x40000000

-- The number of decimal places in time variables such as $request_time.
local DECIMALS = 3
-- Users can configure any header or cookie name, so the cache of variable names needs a size limit.
local MAX_CACHED_NAMES = 16384
local SEMICOLON, BACKSLASH = string.byte(";\\", 1, 2)

--- Check our declaration of headgate_value against nginx's constant for the value "1". layout.lua calls this at startup.
function _M.fits()
    local value = ffi.C.ngx_http_variable_true_value
    return value.bits == VALID + 1 and value.data ~= nil and ffi_string(value.data, 1) == "1" -- the flag VALID and the length 1
end

--- Read a variable of any request, not only the current request. The caller must ensure that the request still exists,
-- and that the startup check, fits() above, has succeeded.
-- @treturn string|nil nil if the variable is missing or empty
function _M.of(request, name_text)
    local name = ffi.new("headgate_name", #name_text, name_text, ffi.C.ngx_hash_key(name_text, #name_text))
    local value = ffi.C.ngx_http_get_variable(request, name, name.hash)
    if value == nil or band(value.bits, NOT_FOUND) ~= 0 or band(value.bits, LENGTH) == 0 then
        return nil
    end
    value = ffi_string(value.data, band(value.bits, LENGTH))
    return value
end

--- Create the accessors. As a self-test, the first read of each variable is compared with ngx.var. After a mismatch,
-- all accessors permanently fall back to ngx.var.
--
-- The numeric accessors and append() create no Lua string. Interning and collecting strings that differ for each request
-- would cost more than all the other work of recording that request's metrics.
-- @tparam table deps
--   var          ngx.var
--   get_request  returns the current request; from resty.core.base
--   nginx        the C functions of nginx (ffi.C)
--   allocate     allocates memory that lives as long as the request; see request_fields.lua
-- @treturn table with these functions. Variable names must be in lower case.
--   get(name)                        returns the value, or nil
--   whole(name)                      returns the value as an integer, or nil
--   seconds(name)                    returns a time such as "0.012" as a number, or nil
--   filled(name)                     reports whether the value is not empty
--   append(buffer, name, max_bytes)  appends the value to a string.buffer, unless it is longer than max_bytes
--   set(name, value, once)           sets a variable that ngx.var could set, to a string or a string.buffer.
--                                    If once is true, an existing value is kept; the ngx.var fallback ignores once.
--   body(), path()                   return the length of the request body, and the path; see below
--   distrust()                       switches to the ngx.var fallback
function _M.open(deps)
    local var, get_request, C = deps.var, deps.get_request, deps.nginx
    -- `names` caches a headgate_name for each variable. Its keys also keep alive the strings to which those structs point.
    -- Below, `name_text` is a variable's name as a Lua string, and `name` is its struct.
    local names = {}
    local cached_count = 0
    local use_ffi = true

    -- Return nginx's headgate_value for a variable of the current request. It may be NULL, or have the flag NOT_FOUND.
    local function read_value(name)
        local value
        if name.index >= 0 then
            value = C.ngx_http_get_flushed_variable(get_request(), name.index)
        else
            value = C.ngx_http_get_variable(get_request(), name, name.hash)
        end
        return value
    end

    --- Return the index of a variable, or -1. nginx keeps the variables that nginx.conf uses in a per-request array, which is faster
    -- than a lookup by name. Other variables get new memory at each read, so two reads with the same address reveal an indexed variable.
    -- Index 0 is $headgate_rate_after, a constant, so reading it to find the start of the array has no side effect.
    local function index_of(name)
        local value = read_value(name)
        if value == nil or value ~= read_value(name) then
            return -1
        end
        local array_start = C.ngx_http_get_flushed_variable(get_request(), 0)
        if array_start == nil then
            return -1
        end
        return value - array_start -- subtracting pointers gives the number of array elements between them
    end

    -- Like read_value, but return nil if the variable has no value.
    local function value_of(name)
        local value = read_value(name)
        if value ~= nil and band(value.bits, NOT_FOUND) == 0 then
            return value
        end
    end

    local function matches_ngx_var(name_text, name)
        local value = value_of(name)
        local read = value and ffi_string(value.data, band(value.bits, LENGTH)) or nil
        return read == var[name_text]
    end

    -- Create and cache the struct for a variable's name, and run the self-test. A full cache is emptied.
    local function cache_name(name_text)
        if cached_count == MAX_CACHED_NAMES then
            clear_table(names)
            cached_count = 0
        end
        cached_count = cached_count + 1
        local name = ffi.new("headgate_name")
        name.length = #name_text
        name.text = name_text
        name.hash = C.ngx_hash_key(name_text, #name_text)
        name.index = -1
        names[name_text] = name
        -- Try three times, because other workers may change a counter such as $connections_active between the two reads.
        if use_ffi then
            use_ffi = matches_ngx_var(name_text, name) or matches_ngx_var(name_text, name) or matches_ngx_var(name_text, name)
        end
        name.index = use_ffi and index_of(name) or -1
        return name
    end

    --- @tparam function|nil make_value builds the result from a pointer and a length; pass span.of to avoid a long Lua string
    local function get(name_text, make_value)
        local name = names[name_text] or cache_name(name_text)
        if not use_ffi then
            local value = var[name_text]
            return value
        end
        local value = value_of(name)
        if value then
            local read = (make_value or ffi_string)(value.data, band(value.bits, LENGTH))
            return read
        end
        return nil -- explicit, because tonumber(get(name)) fails if get returns no value
    end

    local function whole(name_text)
        local name = names[name_text] or cache_name(name_text)
        if not use_ffi then
            local n = tonumber(var[name_text])
            return n
        end
        local value = value_of(name)
        local n = value and tonumber(C.ngx_atoi(value.data, band(value.bits, LENGTH))) or -1
        if n >= 0 then
            return n
        end
        return nil
    end

    local function seconds(name_text)
        local name = names[name_text] or cache_name(name_text)
        if not use_ffi then
            local n = tonumber(var[name_text])
            return n
        end
        local value = value_of(name)
        local n = value
            and tonumber(C.ngx_atofp(value.data, band(value.bits, LENGTH), DECIMALS)) or -1
        if n >= 0 then
            return n / 1000 -- ngx_atofp returns a fixed-point integer: "0.012" gives 12
        end
        return nil
    end

    local function filled(name_text)
        local name = names[name_text] or cache_name(name_text)
        if not use_ffi then
            return (var[name_text] or "") ~= ""
        end
        local value = value_of(name)
        return value ~= nil and band(value.bits, LENGTH) > 0
    end

    local function append(out, name_text, max_bytes)
        local name = names[name_text] or cache_name(name_text)
        if not use_ffi then
            local value = var[name_text] or ""
            out:put(#value <= max_bytes and value or "")
            return
        end
        local value = value_of(name)
        local length = value and band(value.bits, LENGTH) or 0
        if length > 0 and length <= max_bytes then
            out:putcdata(value.data, length)
        end
    end

    --- Set a variable by writing to its slot in the request's array of variables. The slot's address is computed from the slot of
    -- $request_uri, because asking nginx for it would make nginx evaluate the old value, which is about to be replaced.
    local function set(name_text, value, once)
        local name = names[name_text] or cache_name(name_text)
        local request_uri = names.request_uri or cache_name("request_uri")
        local length = #value
        -- Writing directly requires that both variables are indexed, and memory for the value. Otherwise use ngx.var.
        local both_indexed = use_ffi and name.index >= 0 and request_uri.index >= 0
        local data = both_indexed and deps.allocate(length)
        if not data then
            var[name_text] = tostring(value)
            return
        end
        local slot = read_value(request_uri) + (name.index - request_uri.index)
        if not once or band(slot.bits, VALID) == 0 then
            ffi.copy(data, value, length)
            slot.bits = VALID + length
            slot.data = data
        end
    end

    --- Return the length of the request body: 0 if there is no body, and -1 if the length is not known yet, as for a chunked upload.
    -- In that case nginx marks $content_length as not cacheable, provided that nginx.conf uses the variable.
    local function body()
        local name = names.content_length or cache_name("content_length")
        if not use_ffi then
            local n = tonumber(var.content_length) or 0
            return n
        end
        local value = read_value(name)
        if value == nil then
            return 0
        end
        local bits = value.bits
        if band(bits, NOT_FOUND) == 0 then
            local n = tonumber(C.ngx_atoi(value.data, band(bits, LENGTH)))
            return n
        end
        local has_no_body = band(bits, NOT_CACHEABLE) == 0
        return has_no_body and 0 or -1
    end

    --- Return $uri as a string or a span (span.lua). The second result is true if $uri is exactly the path that the client sent,
    -- and contains neither ";" nor "\". Comparing pointers is enough, because nginx copies the path only to decode or normalize it,
    -- or for an internal redirect.
    local function path()
        local uri = names.uri or cache_name("uri")
        local target = names.request_uri or cache_name("request_uri")
        if not use_ffi then
            local text = var.uri
            return text, false
        end
        local value = read_value(uri)
        local data, length = value.data, band(value.bits, LENGTH)
        local plain = data == read_value(target).data and C.memchr(data, SEMICOLON, length) == nil
            and C.memchr(data, BACKSLASH, length) == nil
        return span.of(data, length), plain
    end

    return {
        distrust = function() use_ffi = false end,
        get = get, whole = whole, seconds = seconds, filled = filled, append = append, body = body,
        path = path, set = set,
    }
end

return _M

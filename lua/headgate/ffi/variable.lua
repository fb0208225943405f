--- Reads and sets variables of nginx in ways that LuaJIT compiles, and that do not hash a
-- variable's name again for each request, as ngx.var does.
-- The function behind ngx.var ends in a tail call, which LuaJIT cannot compile when a trace starts
-- in it: after some attempts it is blacklisted, and with it whatever calls it (CPU per request 1.36
-- times static nginx instead of 1.16). So no function of the hot path ends in a call of a built-in.
local bit = require "bit"
local ffi = require "ffi"
local clear_table = require "table.clear"

local span = require "headgate.ffi.span"

local band, tonumber = bit.band, tonumber
local ffi_string = ffi.string

local _M = {}

-- ngx_str_t with the hash of what it holds, and the variable's index or -1;
-- ngx_http_variable_value_t, whose first word has the length in 28 bits and then four flags (LuaJIT
-- compiles no access to bit-fields).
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
local LENGTH, VALID, CHANGES, NOT_FOUND = 0x0fffffff, 0x10000000, 0x20000000, 0x40000000

-- $request_time and its like have as many.
local DECIMALS = 3
-- Objects name headers and cookies, so the names that are remembered are bounded.
local MOST_NAMES = 16384
local SEMICOLON, BACKSLASH = string.byte(";\\", 1, 2)

--- For layout.lua: is nginx's constant for "1" as declared?
function _M.fits()
    local value = ffi.C.ngx_http_variable_true_value
    return value.bits == VALID + 1 and value.data ~= nil and ffi_string(value.data, 1) == "1"
end

--- Read a variable of another request than the current one. The caller must know that it exists,
-- and that variables fit (layout.lua).
-- @treturn string|nil nil also where it is empty
function _M.of(request, text)
    local name = ffi.new("headgate_name", #text, text, ffi.C.ngx_hash_key(text, #text))
    local value = ffi.C.ngx_http_get_variable(request, name, name.hash)
    if value == nil or band(value.bits, NOT_FOUND) ~= 0 or band(value.bits, LENGTH) == 0 then
        return nil
    end
    value = ffi_string(value.data, band(value.bits, LENGTH))
    return value
end

--- Read variables from nginx itself. The first read of each name is compared with that of ngx.var:
-- in an nginx whose values look otherwise, that one is used for ever.
-- @tparam table o var: ngx.var; get_request: of resty.core.base; nginx: its functions (ffi.C);
--   allocate: see request_fields.lua
-- @treturn table functions of the name of a variable, in lower case: get gives the value, or nil;
--   whole a whole number, seconds those of a time like "0.012", both nil when it holds none; filled
--   reports whether it holds anything; and body, which takes no name. A number is read without
--   making a string of Lua: to intern and collect those that differ from request to request costs
--   more than all else that counts one. Nor does append(buffer, name, most) make one: it adds
--   the value to a string.buffer, unless it has more bytes than that. set(name, value, once) takes
--   a string or a string.buffer, for a variable that ngx.var could set; with once, a value that
--   it has stays. After distrust(), all of them use ngx.var, which ignores once.
function _M.open(o)
    local var, get_request, C = o.var, o.get_request, o.nginx
    -- The keys of names keep the strings alive that the C structures point to.
    local names, count, alike = {}, 0, true

    local function read_value(name)
        local value
        if name.index >= 0 then
            value = C.ngx_http_get_flushed_variable(get_request(), name.index)
        else
            value = C.ngx_http_get_variable(get_request(), name, name.hash)
        end
        return value
    end

    --- The variables that nginx.conf uses stand in an array of the request, where they are found
    -- without a search. Any other one gets new memory each time it is read. The first is
    -- $headgate_rate_after, a constant, so reading it early changes nothing.
    local function index_of(name)
        local value = read_value(name)
        local first = value ~= nil and value == read_value(name)
            and C.ngx_http_get_flushed_variable(get_request(), 0)
        return first and first ~= nil and value - first or -1
    end

    local function value_of(name)
        local value = read_value(name)
        if value ~= nil and band(value.bits, NOT_FOUND) == 0 then
            return value
        end
    end

    local function is_alike(text, name)
        local value = value_of(name)
        local read = value and ffi_string(value.data, band(value.bits, LENGTH)) or nil
        return read == var[text]
    end

    local function meet(text)
        count = count % MOST_NAMES + 1
        if count == 1 then
            clear_table(names)
        end
        local name = ffi.new("headgate_name")
        name.length, name.text, name.hash = #text, text, C.ngx_hash_key(text, #text)
        name.index, names[text] = -1, name
        -- Other workers may change what is counted between two reads ($connections_active).
        alike = alike and (is_alike(text, name) or is_alike(text, name) or is_alike(text, name))
        name.index = alike and index_of(name) or -1
        return name
    end

    --- @tparam function|nil make span.of, where a text will do in place of a string
    local function get(text, make)
        local name = names[text] or meet(text)
        if not alike then
            local value = var[text]
            return value
        end
        local value = value_of(name)
        if value then
            local read = (make or ffi_string)(value.data, band(value.bits, LENGTH))
            return read
        end
        return nil -- and not nothing: tonumber(get(name)) wants a value
    end

    local function whole(text)
        local name = names[text] or meet(text)
        if not alike then
            local n = tonumber(var[text])
            return n
        end
        local value = value_of(name)
        local n = value and tonumber(C.ngx_atoi(value.data, band(value.bits, LENGTH))) or -1
        if n >= 0 then
            return n
        end
        return nil
    end

    local function seconds(text)
        local name = names[text] or meet(text)
        if not alike then
            local n = tonumber(var[text])
            return n
        end
        local value = value_of(name)
        local n = value
            and tonumber(C.ngx_atofp(value.data, band(value.bits, LENGTH), DECIMALS)) or -1
        if n >= 0 then
            return n / 1000
        end
        return nil
    end

    local function filled(text)
        local name = names[text] or meet(text)
        if not alike then
            return (var[text] or "") ~= ""
        end
        local value = value_of(name)
        return value ~= nil and band(value.bits, LENGTH) > 0
    end

    local function append(out, text, most)
        local name = names[text] or meet(text)
        if not alike then
            local value = var[text] or ""
            out:put(#value <= most and value or "")
            return
        end
        local value = value_of(name)
        local length = value and band(value.bits, LENGTH) or 0
        if length > 0 and length <= most then
            out:putcdata(value.data, length)
        end
    end

    --- The place of the value is found from that of $request_uri: to ask for it would compute the
    -- value that is about to be replaced.
    local function set(text, value, once)
        local name = names[text] or meet(text)
        local known = names.request_uri or meet("request_uri")
        local length = #value
        local data = alike and name.index >= 0 and known.index >= 0 and o.allocate(length)
        if not data then
            var[text] = tostring(value)
            return
        end
        local place = read_value(known) + (name.index - known.index)
        if not once or band(place.bits, VALID) == 0 then
            ffi.copy(data, value, length)
            place.bits, place.data = VALID + length, data
        end
    end

    --- The length of the body of the request: 0 where there is none, -1 where only its end will
    -- tell. nginx marks that in $content_length, if nginx.conf uses it: the value may change.
    local function body()
        local name = names.content_length or meet("content_length")
        if not alike then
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
        return band(bits, CHANGES) == 0 and 0 or -1
    end

    --- Read $uri as a text (span.lua), and whether it is the path as the client wrote it, without
    -- ";" and "\". nginx copies a path only to decode or resolve it, or for an internal redirect.
    local function path()
        local uri = names.uri or meet("uri")
        local target = names.request_uri or meet("request_uri")
        if not alike then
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
        distrust = function() alike = false end,
        get = get, whole = whole, seconds = seconds, filled = filled, append = append, body = body,
        path = path, set = set,
    }
end

return _M

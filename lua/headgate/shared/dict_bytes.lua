--- Copies bytes from and to a shared dict without making a Lua string of them. With 5,000
-- busy routes, the strings of the metrics kept the garbage collector running all the time.
-- resty.core.shdict declares the functions.
local ffi = require "ffi"

local C = ffi.C

local _M = {}

local STRING, SAFE_SET, SAFE_ADD = 4, 4, 5
local kind, unused = ffi.new("int[1]"), ffi.new("int[1]")
local buffer, length = ffi.new("unsigned char *[1]"), ffi.new("size_t[1]")
local number, message = ffi.new("double[1]"), ffi.new("char *[1]")
local BYTES = ffi.typeof("unsigned char *")

--- @return nil for a dict that is not one of nginx
local function zone_of(dict)
    return type(dict[1]) == "userdata" and C.ngx_http_lua_ffi_shdict_udata_to_zone(dict[1]) or nil
end

--- Copy a value to into, or, if it is larger, to memory that the caller must free: buffer[0].
-- @treturn number|nil its size; nil if the key has no string
local function read(zone, key, into, size)
    buffer[0], length[0] = ffi.cast(BYTES, into), size
    if C.ngx_http_lua_ffi_shdict_get(zone, key, #key, kind, buffer, length, number, unused, 0,
        unused, message) ~= 0 or kind[0] ~= STRING then
        return nil
    end
    return tonumber(length[0])
end

--- @treturn boolean false if the key has no value of that size; into may then hold anything
function _M.get(dict, key, into, size)
    local zone = zone_of(dict)
    if not zone then
        local text = dict:get(key) or ""
        ffi.copy(into, text, math.min(#text, size))
        return #text == size
    end
    local found = read(zone, key, into, size)
    if found and found > size then
        C.free(buffer[0])
    end
    return found == size
end

--- Append the value of a key to a string.buffer.
-- @treturn boolean false if the key has none
function _M.append(dict, key, out)
    local zone = zone_of(dict)
    if not zone then
        local text = dict:get(key)
        out:put(text or "")
        return text ~= nil
    end
    local into, size = out:reserve(1)
    local found = read(zone, key, into, size)
    if found and found > size then
        out:putcdata(buffer[0], found)
        C.free(buffer[0])
    elseif found then
        out:commit(found)
    end
    return found ~= nil
end

--- Make the twin of a method of dicts that evicts nothing.
-- @treturn function function(dict, key, from, size) gives true, or nil and the method's error
local function storing(method, operation)
    return function(dict, key, from, size)
        local zone = zone_of(dict)
        if not zone then
            return dict[method](dict, key, ffi.string(from, size))
        end
        if C.ngx_http_lua_ffi_shdict_store(zone, operation, key, #key, STRING,
            ffi.cast(BYTES, from), size, 0, 0, 0, message, unused) == 0 then
            return true
        end
        return nil, ffi.string(message[0])
    end
end

_M.safe_set, _M.safe_add = storing("safe_set", SAFE_SET), storing("safe_add", SAFE_ADD)

return _M

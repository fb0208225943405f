--- Holds long text of a client where it is, without making a string of it. OpenResty's LuaJIT
-- hashes only some bytes of a string of 128 bytes or more. Those that differ elsewhere share one
-- chain until they are collected, and each new one is compared with them all.
-- A "text" is a string, or a span of that many bytes. Both have #, ==, tostring, and the methods
-- byte, sub, lower and plain find. A span always stands for the whole text, and the functions of
-- the string library refuse it. It owns no memory, and is no key of a table: see look_up().
local buffer = require "string.buffer"
local ffi = require "ffi"

local C, cast, copy, ffi_string = ffi.C, ffi.cast, ffi.copy, ffi.string
local byte, max, min, rep = string.byte, math.max, math.min, string.rep
local pairs, tonumber, tostring, type = pairs, tonumber, tostring, type

local _M = {}

local LONG = 128
_M.LONG = LONG

pcall(ffi.cdef, "int memcmp(const void *a, const void *b, size_t length);")
pcall(ffi.cdef, "void *memchr(const void *data, int wanted, size_t length);")
pcall(ffi.cdef, "const uint8_t *memmem(const void *text, size_t n, const void *wanted, size_t m);")

local BYTES = ffi.typeof("unsigned char *")
local Span = ffi.typeof("struct { unsigned char *data; int length; }")
local UPPER_A, UPPER_Z, TO_LOWER = byte("A"), byte("Z"), byte("a") - byte("A")

--- Make a text of bytes, which must stay as they are while it is used.
local function of(data, length)
    local text
    if length < LONG then
        text = ffi_string(data, length)
    else
        text = Span(data, length)
    end
    return text
end
_M.of = of

--- The text that a string.buffer holds, until it is written again.
local function from(out)
    return of(out:ref())
end
_M.from = from

--- What a function of C takes for the bytes of a text.
local function data_of(text)
    return type(text) == "string" and text or text.data
end
_M.data = data_of

--- Append a text to a string.buffer.
local function put(out, text)
    if type(text) == "string" then
        out:put(text)
    else
        out:putcdata(text.data, text.length)
    end
    return out
end
_M.put = put

local joined = buffer.new()

--- Concatenate two or three texts. The result lasts until the next call.
function _M.join(a, b, c)
    return from(put(put(put(joined:reset(), a), b), c or ""))
end

local methods = {}

function methods:byte(i)
    i = i < 0 and self.length + i or i - 1
    return i >= 0 and i < self.length and self.data[i] or nil
end

function methods:sub(i, j)
    local length = self.length
    j = j or length
    i, j = max(i < 0 and length + i or i - 1, 0), min(j < 0 and length + j + 1 or j, length)
    return i < j and of(self.data + i, j - i) or ""
end

--- As string.find(text, wanted, init, true), for an init from 1 on.
function methods:find(wanted, init, plain)
    if not plain then
        error("a span takes no patterns", 2)
    end
    local data, length = self.data, self.length
    local found = init <= length and C.memchr(data + (init - 1), byte(wanted), length - init + 1)
    if found and found ~= nil and #wanted > 1 then -- memchr is many times as fast
        found = C.memmem(found, length - (cast(BYTES, found) - data), wanted, #wanted)
    end
    if not found or found == nil then
        return nil
    end
    local before = tonumber(cast(BYTES, found) - data)
    return before + 1, before + #wanted
end

local lowered = buffer.new()

--- The result lasts until the next call.
function methods:lower()
    local data, length = self.data, self.length
    local to = lowered:reset():reserve(length)
    for i = 0, length - 1 do
        local c = data[i]
        to[i] = c >= UPPER_A and c <= UPPER_Z and c + TO_LOWER or c
    end
    return of(to, length)
end

local function is_text(value)
    return type(value) == "string" or type(value) == "cdata" and ffi.istype(Span, value)
end

ffi.metatype(Span, {
    __index = methods,
    __len = function(self) return self.length end,
    __eq = function(a, b)
        return is_text(a) and is_text(b) and #a == #b and C.memcmp(data_of(a), data_of(b), #a) == 0
    end,
    __tostring = function(self)
        local whole = ffi_string(self.data, self.length)
        return whole
    end,
})

--- Replace the spans among the values of a table by strings.
function _M.make_strings(values)
    for key, value in pairs(values) do
        if type(value) == "cdata" then
            values[key] = tostring(value)
        end
    end
end

-- For each table that was asked for a span, its long keys: by their length, and then piece by piece
-- until one is left.
local long_keys = setmetatable({}, { __mode = "k" })
local PIECE, NONE = LONG - 1, {}

local function piece(text, at)
    local part = text:sub(at, at + PIECE - 1)
    return part
end

local function insert(node, step, key, at)
    local other = node[step]
    if not other then
        node[step] = key
        return
    elseif type(other) == "string" then
        node[step] = { [piece(other, at)] = other }
    end
    return insert(node[step], piece(key, at), key, at + PIECE)
end

local function collect(index)
    local keys = {}
    for key in pairs(index) do
        if type(key) == "string" and #key >= LONG then
            insert(keys, #key, key, 1)
        end
    end
    long_keys[index] = next(keys) and keys or NONE
    return keys
end

--- Read index[text]. The keys of the table must not change afterwards.
function _M.look_up(index, text)
    if type(text) == "string" then
        return index[text]
    end
    local node, at = (long_keys[index] or collect(index))[text.length], 1
    while type(node) == "table" do
        node, at = node[piece(text, at)], at + PIECE
    end
    return node and text == node and index[node] or nil
end

--- Give a text to a function of nginx's module, which takes only strings and copies them. For a
-- span it gets a filler of that length, whose copy is then overwritten.
-- @param text one in which the function would escape nothing
-- @tparam function set function(string)
-- @tparam function get see variable.lua
-- @tparam string variable the one that points to the copy
function _M.store(text, set, get, variable)
    if type(text) ~= "string" then
        local filler = rep("x", text.length - 1) .. "/" -- nginx looks no further for an extension
        set(filler)
        local place = get(variable, of)
        if type(place) == "cdata" and place == filler then
            copy(place.data, text.data, text.length)
            return
        end
        text = tostring(text)
    end
    set(text)
end

return _M

--- Writes the head (request line and headers) of an HTTP request for upstream/client.lua.
-- All requests share one buffer, so the caller must not yield between begin() and finish().
-- Characters that would end a field early, such as a line feed in a value, are percent-encoded. So no input can inject a header.
local buffer = require "string.buffer"
local encode = require("headgate.http.text").encode
local ffi = require "ffi"
local is_login = require("headgate.http.login_token").is_login
local new_table = require "table.new"

local C, ffi_string = ffi.C, ffi.string
local lower, sub = string.lower, string.sub

local _M = {}

-- Another module may have declared the function already, so pcall ignores any error.
pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")

--- finish() splits the head into strings of at most this size. LuaJIT keeps every string in a hash table, but hashes only some bytes
-- of a longer string. Whole heads that differ only in a request ID would therefore collide, and make that table slow.
_M.MAX_PIECE_BYTES = 127
local MAX_PIECE_BYTES = _M.MAX_PIECE_BYTES
local SLASH = ("/"):byte()

--- A string of all control characters, for use with strcspn. NUL is left out, because strcspn stops at NUL anyway.
_M.CONTROLS = "\127"
for code = 1, 31 do
    _M.CONTROLS = _M.CONTROLS .. string.char(code)
end

-- The two kinds of fields in a head. Each kind lists its forbidden characters twice: as plain bytes for a fast search with strcspn, and as
-- a Lua pattern for encoding them (%z is NUL, and %c is any control character).
local HEADER_LINE = { terminator = "\r\n", forbidden_bytes = "\r\n", forbidden_pattern = "[%z\r\n]" }
local METHOD_OR_TARGET = { terminator = " ", forbidden_bytes = _M.CONTROLS .. " #", forbidden_pattern = "[%c #]" }

--- Headers that are not forwarded, because they describe the client's connection or body (RFC 9110 section 7.6.1).
_M.NOT_PASSED = {
    connection = true, ["content-length"] = true, expect = true, host = true,
    ["keep-alive"] = true, proxy = true, ["proxy-connection"] = true, te = true, trailer = true,
    ["transfer-encoding"] = true, upgrade = true,
}

local out, target_copy = buffer.new(), buffer.new()

local AUTHORIZATION, COLON = "authorization: ", (":"):byte()
local has_login = false -- whether the head in `out` has the token of a Windows login
-- A head cannot have a field for this, because a socket sends only tables that are plain lists.
local heads_with_login = setmetatable({}, { __mode = "k" })

local function is_login_line(line, length)
    local value_start = #AUTHORIZATION
    return length > value_start and line[value_start - 2] == COLON and is_login(line + value_start, length - value_start)
        and lower(ffi_string(line, value_start)) == AUTHORIZATION
end

local function end_field(start, kind)
    local length = #out - start
    has_login = has_login or is_login_line(out:ref() + start, length)
    out:put(kind.terminator)
    -- The terminator is itself a forbidden character. So if the field is clean, strcspn stops exactly at the terminator. If it stops
    -- earlier, take the whole text out of the buffer with get(), and write it back with the field encoded.
    if C.strcspn(out:ref() + start, kind.forbidden_bytes) ~= length then
        local text = out:get()
        local before = sub(text, 1, start)
        local field = sub(text, start + 1, start + length)
        out:put(before, encode(field, kind.forbidden_pattern), kind.terminator)
    end
end

--- The set also contains the names' lengths, as in { host = true, [4] = true }. That lets contains_name() reject most other names without
-- creating a Lua string.
-- @tparam table ... tables whose keys are names in lower case
function _M.names(...)
    local set = {}
    for _, names in ipairs({ ... }) do
        for name in pairs(names) do
            set[name] = true
            set[#name] = true
        end
    end
    return set
end

function _M.contains_name(set, name, length)
    return set[length] and set[lower(ffi_string(name, length))]
end
local contains_name = _M.contains_name

function _M.add(name, value)
    local start = #out
    out:put(name, ": ", value)
    end_field(start, HEADER_LINE)
end

--- The target, a string or a string.buffer, gets a leading slash if it has none.
function _M.begin(method, target, host)
    has_login = false
    out:reset():put(method)
    end_field(0, METHOD_OR_TARGET)
    local start = #out
    -- The target may be a string or a buffer, so copy it to a scratch buffer in order to read its first byte. The added space ensures that
    -- there is a first byte even if the target is empty.
    target_copy:reset():put(target, " ")
    local has_leading_slash = target_copy:ref()[0] == SLASH
    out:put(has_leading_slash and "" or "/", target)
    end_field(start, METHOD_OR_TARGET)
    out:put("HTTP/1.1\r\n")
    _M.add("Host", host)
end

--- @tparam table excluded_names the headers to leave out: a result of names() that includes NOT_PASSED
-- @tparam cdata headers the client's headers as a C array, indexed from 0. Each element has a key and a value, both with data and len.
-- @tparam number header_count the length of that array
function _M.pass_on(excluded_names, headers, header_count)
    for i = 0, header_count - 1 do
        local name, value = headers[i].key, headers[i].value
        if not contains_name(excluded_names, name.data, name.len) then
            local start = #out
            out:putcdata(name.data, name.len):put(": "):putcdata(value.data, value.len)
            end_field(start, HEADER_LINE)
        end
    end
end

--- @treturn table a list of strings of at most MAX_PIECE_BYTES bytes: the head without the empty line at its end
function _M.finish()
    local pieces = new_table(8, 0) -- preallocates 8 list slots, which is enough for about 1 KB
    for i = 1, math.ceil(#out / MAX_PIECE_BYTES) do
        pieces[i] = out:get(MAX_PIECE_BYTES)
    end
    if has_login then
        heads_with_login[pieces] = true
    end
    return pieces
end

--- Report whether a result of finish() may log its connection in, which must then serve no other request.
function _M.has_login(head)
    return heads_with_login[head] == true
end

return _M

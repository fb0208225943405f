--- Writes the head (request line and headers) of an HTTP request for upstream/client.lua. Characters that would end a word
-- or a line early are percent-encoded, so no input can inject a header.
-- All requests share one buffer, so the caller must not yield between begin() and finish().
--
-- LuaJIT hashes only some bytes of a string of 128 bytes or more. Heads that differ only in a request ID or a cookie would collide
-- in its string table, so finish() returns the head as a list of shorter strings.
local buffer = require "string.buffer"
local encode = require("headgate.http.text").encode
local ffi = require "ffi"
local new_table = require "table.new"

local C, ffi_string = ffi.C, ffi.string
local lower, sub = string.lower, string.sub

local _M = {}

-- strcspn returns the offset of the first character of `text` that is in `rejected`. pcall ignores a clash with an earlier declaration.
pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")

--- The longest string that LuaJIT hashes whole.
_M.PIECE = 127
local PIECE = _M.PIECE
local SLASH = ("/"):byte()

--- The control characters, except NUL, at which strcspn stops anyway.
_M.CONTROLS = "\127"
for code = 1, 31 do
    _M.CONTROLS = _M.CONTROLS .. string.char(code)
end

-- The two kinds of fields: a header line, and a word of the request line. `ending` terminates the field. `stops` (for strcspn)
-- and `class` (a Lua pattern) both list the characters that must be encoded in it.
local LINE = { ending = "\r\n", stops = "\r\n", class = "[%z\r\n]" }
local WORD = { ending = " ", stops = _M.CONTROLS .. " #", class = "[%c #]" }

--- Headers that are not forwarded, because they describe the client's connection or body (RFC 9110 section 7.6.1).
_M.NOT_PASSED = {
    connection = true, ["content-length"] = true, expect = true, host = true,
    ["keep-alive"] = true, proxy = true, ["proxy-connection"] = true, te = true, trailer = true,
    ["transfer-encoding"] = true, upgrade = true,
}

-- `out` holds the head that is being written. `target_copy` is a scratch buffer for begin().
local out, target_copy = buffer.new(), buffer.new()

--- Terminate the WORD or LINE that begins at the offset `start` of the buffer, and percent-encode any forbidden characters in it.
local function end_field(start, kind)
    local length = #out - start
    out:put(kind.ending)
    -- In a clean field, the first forbidden character is the terminator itself. Otherwise, empty the buffer with get(), and write it
    -- again with the field encoded.
    if C.strcspn(out:ref() + start, kind.stops) ~= length then
        local text = out:get()
        local before = sub(text, 1, start)
        local field = sub(text, start + 1, start + length)
        out:put(before, encode(field, kind.class), kind.ending)
    end
end

--- Make a set of header names. The set also contains the names' lengths, so that among() can reject most other names
-- without creating a Lua string.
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

--- Report whether a set that was built by names() contains a header name, ignoring case.
-- @tparam cdata name a pointer to the name's bytes
function _M.among(set, name, length)
    return set[length] and set[lower(ffi_string(name, length))]
end
local among = _M.among

--- Write a header.
-- @tparam string name
-- @tparam string|userdata value a string or a string.buffer
function _M.add(name, value)
    local start = #out
    out:put(name, ": ", value)
    end_field(start, LINE)
end

--- Begin a head. The target, a string or a string.buffer, gets a leading slash if it has none.
function _M.begin(method, target, host)
    out:reset():put(method)
    end_field(0, WORD)
    local start = #out
    -- Copy the target to a buffer, so that its first byte can be read whatever its type. The space covers an empty target.
    target_copy:reset():put(target, " ")
    local has_leading_slash = target_copy:ref()[0] == SLASH
    out:put(has_leading_slash and "" or "/", target)
    end_field(start, WORD)
    out:put("HTTP/1.1\r\n")
    _M.add("Host", host)
end

--- Copy the client's headers into the head.
-- @tparam table dropped the headers to leave out: a result of names() that includes NOT_PASSED
-- @tparam cdata headers the client's headers as a C array, indexed from 0. Each element has a key and a value, both with data and len.
-- @tparam number n the length of that array
function _M.pass_on(dropped, headers, n)
    for i = 0, n - 1 do
        local name, value = headers[i].key, headers[i].value
        if not among(dropped, name.data, name.len) then
            local start = #out
            out:putcdata(name.data, name.len):put(": "):putcdata(value.data, value.len)
            end_field(start, LINE)
        end
    end
end

--- Take the finished head out of the buffer.
-- @treturn table a list of strings of at most PIECE bytes: the head without the empty line at its end
function _M.finish()
    local pieces = new_table(8, 0) -- preallocates 8 list slots, which is enough for about 1 KB
    for i = 1, math.ceil(#out / PIECE) do
        pieces[i] = out:get(PIECE)
    end
    return pieces
end

return _M

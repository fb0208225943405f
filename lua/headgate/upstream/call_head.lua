--- Writes the head of a request for upstream/client.lua. No input can end its word or its line.
-- All requests use one buffer, so nothing may yield between begin() and finish().
--
-- LuaJIT hashes only some bytes of a string of 128 bytes or more. Heads that differ in a request ID
-- or a cookie would collide in its table of strings, so they never become one string.
local buffer = require "string.buffer"
local encode = require("headgate.http.text").encode
local ffi = require "ffi"
local new_table = require "table.new"

local C, ffi_string = ffi.C, ffi.string
local lower, sub = string.lower, string.sub

local _M = {}

pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")

--- The longest string that LuaJIT hashes whole.
_M.PIECE = 127
local PIECE, SLASH = _M.PIECE, ("/"):byte()

--- The control characters, except NUL, at which strcspn stops anyway.
_M.CONTROLS = "\127"
for code = 1, 31 do
    _M.CONTROLS = _M.CONTROLS .. string.char(code)
end

local LINE = { ending = "\r\n", stops = "\r\n", class = "[%z\r\n]" }
local WORD = { ending = " ", stops = _M.CONTROLS .. " #", class = "[%c #]" }

--- What describes the client's connection or body (RFC 9110 section 7.6.1).
_M.NOT_PASSED = {
    connection = true, ["content-length"] = true, expect = true, host = true,
    ["keep-alive"] = true, proxy = true, ["proxy-connection"] = true, te = true, trailer = true,
    ["transfer-encoding"] = true, upgrade = true,
}

local out, path = buffer.new(), buffer.new()

--- End the word or line that follows the first bytes, and percent-encode what would end it earlier.
local function close(bytes, kind)
    local length = #out - bytes
    out:put(kind.ending)
    if C.strcspn(out:ref() + bytes, kind.stops) ~= length then
        local text = out:get()
        out:put(sub(text, 1, bytes), encode(sub(text, bytes + 1, bytes + length), kind.class),
            kind.ending)
    end
end

--- Make a set of header names. It also holds their lengths, which rule out most other names before
-- a string is made of them.
-- @tparam table ... tables whose keys are names in lower case
function _M.names(...)
    local set = {}
    for _, names in ipairs({ ... }) do
        for name in pairs(names) do
            set[name], set[#name] = true, true
        end
    end
    return set
end

--- Is a name, in any case, in a set of names()?
-- @tparam cdata name points to its bytes
function _M.among(set, name, length)
    return set[length] and set[lower(ffi_string(name, length))]
end
local among = _M.among

--- Write a header.
-- @tparam string name
-- @tparam string|userdata value a string or a string.buffer
function _M.add(name, value)
    local bytes = #out
    out:put(name, ": ", value)
    close(bytes, LINE)
end

--- Begin a head. The target, a string or a string.buffer, gets a leading slash if it has none.
function _M.begin(method, target, host)
    out:reset():put(method)
    close(0, WORD)
    local bytes = #out
    path:reset():put(target, " ")
    out:put(path:ref()[0] == SLASH and "" or "/", target)
    close(bytes, WORD)
    out:put("HTTP/1.1\r\n")
    _M.add("Host", host)
end

--- Write the client's headers.
-- @tparam table dropped of names(), with NOT_PASSED
-- @tparam cdata headers
-- @tparam number n both of r.header_list(true)
function _M.pass_on(dropped, headers, n)
    for i = 0, n - 1 do
        local name, value = headers[i].key, headers[i].value
        if not among(dropped, name.data, name.len) then
            local bytes = #out
            out:putcdata(name.data, name.len):put(": "):putcdata(value.data, value.len)
            close(bytes, LINE)
        end
    end
end

--- @treturn table the head in pieces, without the empty line at its end
function _M.finish()
    local pieces = new_table(8, 0)
    for i = 1, math.ceil(#out / PIECE) do
        pieces[i] = out:get(PIECE)
    end
    return pieces
end

return _M

--- Parses the head (status line and headers) of an HTTP/1 response for upstream/client.lua. For speed, it reads directly from a
-- string.buffer, avoids Lua patterns, which LuaJIT cannot compile, and creates strings only for the headers that the caller needs.
local ffi = require "ffi"
local call_head = require "headgate.upstream.call_head"

local C, ffi_string = ffi.C, ffi.string
-- contains_name(set, pointer, length) looks up a header name. It creates a Lua string only if the set has a name of that length.
local contains_name = call_head.contains_name
local lower, max, tonumber = string.lower, math.max, tonumber

local _M = {}

-- strspn counts the leading bytes that are in a set of characters, and strcspn those that are not. Pointers are indexed from 0.
-- pcall ignores the error if another module has already declared the function.
pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")
pcall(ffi.cdef, "size_t strspn(const char *text, const char *accepted);")
pcall(ffi.cdef, "const uint8_t *memmem(const void *text, size_t n, const void *wanted, size_t m);")

local CR, LF, SPACE, COLON, ZERO = ("\r\n :0"):byte(1, 5)
local DIGITS = "0123456789"
-- NOT_IN_NAME lists the characters that end a header name: control characters, the space and the colon.
local NOT_IN_NAME = call_head.CONTROLS .. " :"
local KEEPALIVE_BY_VERSION = { ["HTTP/1.0 "] = false, ["HTTP/1.1 "] = true }
local VERSION_BYTES = #"HTTP/1.1 "
local FRAMING_HEADERS = { connection = true, ["content-length"] = true, ["transfer-encoding"] = true }

--- Build the set of response headers that parse() keeps. The headers that frame the body are always included.
-- @tparam table ... tables whose keys are header names in lower case
function _M.wanted(...)
    return call_head.names(FRAMING_HEADERS, ...)
end

--- Search for the empty line that ends the head.
-- @tparam userdata text a string.buffer that starts with the response
-- @tparam number searched how many bytes an earlier call has already searched
-- @treturn number|nil the length of the head, including the empty line; nil if the head is incomplete
function _M.length(text, searched)
    local start, n = text:ref()
    -- Go back three bytes, because the four bytes of the terminator may have arrived in two reads.
    local from = max(searched - 3, 0)
    local stop = C.memmem(start + from, n - from, "\r\n\r\n", 4)
    if stop ~= nil then
        return tonumber(stop - start) + 4
    end
    return nil
end

--- @treturn number|nil the length of a line without its CRLF; nil if it contains a NUL, a bare CR or a bare LF
local function line_length(line)
    local n = tonumber(C.strcspn(line, "\r\n"))
    if line[n] == CR and line[n + 1] == LF then
        return n
    end
    return nil
end

-- Parse a status line of n bytes, such as "HTTP/1.1 200 OK". Returns nil if it is invalid.
local function parse_status(line, n)
    if n < VERSION_BYTES + 3 then
        return nil
    end
    local persistent = KEEPALIVE_BY_VERSION[ffi_string(line, VERSION_BYTES)]
    if persistent == nil then -- an unknown version
        return nil
    end
    -- The status code must be exactly three digits, followed by a space or the end of the line.
    local code = line + VERSION_BYTES
    if C.strspn(code, DIGITS) ~= 3 then
        return nil
    end
    if code[3] ~= SPACE and code[3] ~= CR then
        return nil
    end
    local status = (code[0] - ZERO) * 100 + (code[1] - ZERO) * 10 + code[2] - ZERO
    return { status = status, headers = {}, persistent = persistent }
end

-- Append the value of a header line to the list headers[name]. `line` is a pointer, and `colon` is the offset of the colon in it.
local function store_header(headers, line, colon, line_bytes)
    local name = lower(ffi_string(line, colon))
    -- The value begins after the colon and any spaces or tabs.
    local from = colon + 1 + tonumber(C.strspn(line + colon + 1, " \t"))
    local value = ffi_string(line + from, line_bytes - from)
    local values = headers[name]
    if values then
        values[#values + 1] = value
    else
        headers[name] = { value }
    end
end

--- Parse a complete head.
-- @tparam userdata text a string.buffer
-- @tparam number length the result of length(). The head's final CRLF keeps the C string functions from reading past the buffer.
-- @tparam table|nil wanted the result of wanted(); nil keeps all headers
-- @treturn table|nil status, headers and persistent (whether the version allows keepalive); nil if the head is not valid HTTP/1
function _M.parse(text, length, wanted)
    local start = text:ref()
    local line_bytes = line_length(start)
    local response = line_bytes and parse_status(start, line_bytes)
    if not response then
        return nil
    end
    -- Parse the header lines up to the final empty line. Each 2 is the length of a CRLF.
    local offset = line_bytes + 2
    while offset < length - 2 do
        local line = start + offset
        local colon = tonumber(C.strcspn(line, NOT_IN_NAME))
        line_bytes = line_length(line)
        if not line_bytes or colon == 0 or line[colon] ~= COLON then
            return nil
        end
        if not wanted or contains_name(wanted, line, colon) then
            store_header(response.headers, line, colon, line_bytes)
        end
        offset = offset + line_bytes + 2
    end
    return response
end

--- @treturn number|nil the Content-Length of a response, if it has exactly one that is valid
function _M.content_length(response)
    local values = response.headers["content-length"]
    if not values or #values ~= 1 then
        return nil
    end
    local text = values[1]
    local has_only_digits = C.strspn(text, DIGITS) == #text
    return has_only_digits and tonumber(text) or nil
end

return _M

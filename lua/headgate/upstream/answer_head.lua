--- Parses the head of an answer for upstream/client.lua. It works on a string.buffer and without
-- patterns, which LuaJIT does not compile, and makes strings only of the headers that are wanted.
local ffi = require "ffi"
local call_head = require "headgate.upstream.call_head"

local C, ffi_string = ffi.C, ffi.string
local among, lower, max, tonumber = call_head.among, string.lower, math.max, tonumber

local _M = {}

pcall(ffi.cdef, "size_t strcspn(const char *text, const char *rejected);")
pcall(ffi.cdef, "size_t strspn(const char *text, const char *accepted);")
pcall(ffi.cdef, "const uint8_t *memmem(const void *text, size_t n, const void *wanted, size_t m);")

local CR, LF, SPACE, COLON, ZERO = ("\r\n :0"):byte(1, 5)
local DIGITS, NOT_IN_NAME = "0123456789", call_head.CONTROLS .. " :"
local PERSISTENT = { ["HTTP/1.0 "] = false, ["HTTP/1.1 "] = true }
local VERSION_BYTES = #"HTTP/1.1 "
local FRAMING = { connection = true, ["content-length"] = true, ["transfer-encoding"] = true }

--- Make the field "wanted" of a request.
-- @tparam table ... tables whose keys are names in lower case
function _M.wanted(...)
    return call_head.names(FRAMING, ...)
end

--- @tparam userdata text a string.buffer
-- @tparam number searched how many of its bytes an earlier call has seen
-- @treturn number|nil the length of the head at its start, with the empty line
function _M.length(text, searched)
    local start, n = text:ref()
    local from = max(searched - 3, 0)
    local stop = C.memmem(start + from, n - from, "\r\n\r\n", 4)
    if stop ~= nil then
        return tonumber(stop - start) + 4
    end
    return nil
end

--- @treturn number|nil the length of a line; nil if it has a NUL, or a CR or LF alone
local function line_length(line)
    local n = tonumber(C.strcspn(line, "\r\n"))
    return line[n] == CR and line[n + 1] == LF and n or nil
end

local function parse_status(line, n)
    if n < VERSION_BYTES + 3 then
        return nil
    end
    local persistent, code = PERSISTENT[ffi_string(line, VERSION_BYTES)], line + VERSION_BYTES
    if persistent == nil or C.strspn(code, DIGITS) ~= 3 or code[3] ~= SPACE and code[3] ~= CR then
        return nil
    end
    local status = (code[0] - ZERO) * 100 + (code[1] - ZERO) * 10 + code[2] - ZERO
    return { status = status, headers = {}, persistent = persistent }
end

local function keep(headers, line, colon, n)
    local name = lower(ffi_string(line, colon))
    local from = colon + 1 + tonumber(C.strspn(line + colon + 1, " \t"))
    local values, value = headers[name], ffi_string(line + from, n - from)
    if values then
        values[#values + 1] = value
    else
        headers[name] = { value }
    end
end

--- @tparam userdata text a string.buffer
-- @tparam number length of length(). The CRLF before it ends every search
-- @tparam table|nil wanted of wanted(); nil keeps all headers
-- @treturn table|nil status, headers, persistent; nil if it is not valid HTTP/1
function _M.parse(text, length, wanted)
    local start = text:ref()
    local n = line_length(start)
    local answer = n and parse_status(start, n)
    if not answer then
        return nil
    end
    local at = n + 2
    while at < length - 2 do
        local line = start + at
        local colon = tonumber(C.strcspn(line, NOT_IN_NAME))
        n = line_length(line)
        if not n or colon == 0 or line[colon] ~= COLON then
            return nil
        end
        if not wanted or among(wanted, line, colon) then
            keep(answer.headers, line, colon, n)
        end
        at = at + n + 2
    end
    return answer
end

--- @treturn number|nil the Content-Length of an answer, if it has exactly one that is valid
function _M.content_length(answer)
    local values = answer.headers["content-length"]
    local text = values and not values[2] and values[1]
    return text and C.strspn(text, DIGITS) == #text and tonumber(text) or nil
end

return _M

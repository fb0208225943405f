--- Writes headers of the response that may have several lines.
-- nginx points to the line of WWW-Authenticate, and Debian's lua-nginx-module 0.10.23 overwrites
-- that line instead of adding another. Browsers read only one challenge from each line, so they
-- cannot be joined. Without the pointer, which only nginx's own "satisfy any" reads, the module
-- treats the header like any other.
local ffi = require "ffi"

local add_header = require("ngx.resp").add_header
local get_request = require("resty.core.base").get_request

local _M = {}

local CHALLENGE = "www-authenticate"
-- headers_out lies within this many words of ngx_http_request_t, and its fields of bits behind
-- them.
local WORDS = 112
local WORD, PAGE = ffi.sizeof("uintptr_t"), 4096
-- In ngx_table_elt_t.
local KEY_LENGTH, VALUE_LENGTH = 1, 3

-- Which word of a request is the pointer.
local slot

--- Find the word that writing a line has changed from NULL to the address of that line.
local function find_slot(request, before, value)
    for i = 0, WORDS - 1 do
        if before[i] == 0 and request[i] > PAGE and request[i] % WORD == 0 then
            local line = ffi.cast("const size_t *", request[i])
            if line[KEY_LENGTH] == #CHALLENGE and line[VALUE_LENGTH] == #value then
                return i
            end
        end
    end
end

local function write(how, name, value)
    if #name ~= #CHALLENGE or name:lower() ~= CHALLENGE then
        return how(name, value)
    end
    local request = ffi.cast("uintptr_t *", get_request())
    if slot then
        request[slot] = 0
        how(name, value)
    else
        local before = ffi.new("uintptr_t[?]", WORDS)
        ffi.copy(before, request, WORDS * WORD)
        how(name, value)
        slot = value and find_slot(request, before, value)
    end
    if slot then
        request[slot] = 0
    end
end

local function set_header(name, value)
    ngx.header[name] = value
end

--- Replace all lines of a header.
-- @tparam string|nil value nil removes them
function _M.set(name, value)
    write(set_header, name, value)
end

--- Add a line behind those that the header has.
function _M.add(name, value)
    write(add_header, name, value)
end

--- Apply a list of headers.Edit.
function _M.edit(edits)
    for i = 1, #edits do
        local action, name, value = edits[i][1], edits[i][2], edits[i][3]
        write(action == "add" and add_header or set_header, name,
            (action == "add" or action == "set") and value or nil)
    end
end

return _M

--- Writes headers of the response that may have several lines.
local add_header = require("ngx.resp").add_header
local get_request = require("resty.core.base").get_request

local challenges = require "headgate.ffi.challenges"

local _M = {}

local CHALLENGE = "www-authenticate"

local function write(how, name, value)
    if #name ~= #CHALLENGE or name:lower() ~= CHALLENGE then
        return how(name, value)
    end
    challenges.forget_line(get_request())
    how(name, value)
    challenges.forget_line(get_request())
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

--- Sets and adds response headers that may occur several times, such as Set-Cookie.
local add_header = require("ngx.resp").add_header
local get_request = require("resty.core.base").get_request

local challenges = require "headgate.ffi.challenges"
local hsts = require "headgate.http.hsts"

local _M = {}

local WWW_AUTHENTICATE = "www-authenticate"

-- Call setter(name, value), with a workaround for WWW-Authenticate. nginx keeps a pointer to the existing line of that header. While the
-- pointer is set, old versions of lua-nginx-module overwrite that line instead of adding another.
local function write(setter, name, value)
    hsts.on_replace(ngx, name)
    -- Comparing the lengths first avoids lower() for most headers.
    if #name ~= #WWW_AUTHENTICATE or name:lower() ~= WWW_AUTHENTICATE then
        return setter(name, value)
    end
    challenges.forget_line(get_request())
    setter(name, value)
    challenges.forget_line(get_request()) -- the setter has stored a new pointer
end

local function set_header(name, value)
    ngx.header[name] = value
end

--- @treturn string|table|nil a list if the header has several lines
function _M.get(name)
    return ngx.header[name]
end

--- A nil value removes all lines of the header.
function _M.set(name, value)
    write(set_header, name, value)
end

--- Remove a header of the backend. Unlike set(), this keeps a header of that name that headgate adds itself.
function _M.hide(name)
    hsts.on_hide(ngx, name)
    set_header(name, nil)
end

function _M.add(name, value)
    write(add_header, name, value)
end

--- Apply a list of { action, name, value } edits (headers.Edit in Go). Any action other than "add" and "set" removes the header.
function _M.edit(edits)
    for i = 1, #edits do
        local action, name, value = edits[i][1], edits[i][2], edits[i][3]
        if action == "add" then
            write(add_header, name, value)
        elseif action == "set" then
            write(set_header, name, value)
        else
            write(set_header, name, nil)
        end
    end
end

return _M

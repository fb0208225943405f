--- Builds URLs and paths from templates and the request object `r`. For example, the template "/new/${1}" inserts the first capture
-- group of the route's path regex.
local encode = require("headgate.http.text").encode
local template = require "headgate.pdk.template"

local byte, gsub, match = string.byte, string.gsub, string.match

local _M = {}

local SLASH = byte("/")
-- CAPTURES provides the regex capture groups as the variables ${1} to ${9}.
local CAPTURES = {}
-- DECODED is the set of variables that nginx has decoded, which must be percent-encoded for use in a URL.
local DECODED = { uri = true, remote_user = true }
for group = 1, 9 do
    DECODED[tostring(group)] = true
    CAPTURES[tostring(group)] = function(r)
        local text = r.captures and r.captures[group]
        return text and tostring(text) or nil
    end
end

local function escape(value, name)
    -- Encode every character that is not allowed in a URL path.
    return DECODED[name] and encode(value, "[^%w/._~!$&'()*+,;=:@-]") or value
end

--- Compile a URL template to a function(r). Unlike template.compile, it supports capture groups and encodes decoded values.
function _M.compile(text)
    return template.compile(text, CAPTURES, escape)
end

--- Return the Location header for a redirect to a URL or a path.
-- @tparam boolean relative true to keep a path relative, instead of adding the request's scheme and host
function _M.location(r, target, relative)
    if byte(target) ~= SLASH then
        return target
    end
    -- Use the host only if it has nothing but the characters of a hostname, an IP address and a port.
    local authority = not relative and match(r:authority(), "^[%w._:%[%]-]+$")
    if authority then
        return r:scheme() .. "://" .. authority .. target
    end
    return (gsub(target, "^[/\\%c]+", "/")) -- browsers would read a leading "//" as the start of a hostname
end

return _M

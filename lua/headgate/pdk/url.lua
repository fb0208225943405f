--- Builds URLs and paths from templates and the request.
local encode = require("headgate.http.text").encode
local template = require "headgate.pdk.template"

local byte, gsub, match = string.byte, string.gsub, string.match

local _M = {}

local SLASH = byte("/")
-- nginx has decoded these variables; the others are as the client wrote them.
local CAPTURES, DECODED = {}, { uri = true, remote_user = true }
for group = 1, 9 do
    DECODED[tostring(group)] = true
    CAPTURES[tostring(group)] = function(r)
        local text = r.captures and r.captures[group]
        return text and tostring(text) or nil
    end
end

local function escape(value, name)
    return DECODED[name] and encode(value, "[^%w/._~!$&'()*+,;=:@-]") or value
end

--- Like template.compile, with the groups of the route's regex, and with decoded values encoded.
function _M.compile(text)
    return template.compile(text, CAPTURES, escape)
end

--- Make a Location of a URL or a path.
-- @tparam boolean relative a path stays without scheme and host
function _M.location(r, target, relative)
    if byte(target) ~= SLASH then
        return target
    end
    local authority = not relative and match(r:authority(), "^[%w._:%[%]-]+$")
    if authority then
        return r:scheme() .. "://" .. authority .. target
    end
    return (gsub(target, "^[/\\%c]+", "/")) -- "//" would begin another host
end

return _M

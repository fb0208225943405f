--- Decides about redirects to https and writes their Location. Paths and targets are texts
-- (span.lua).
local span = require "headgate.ffi.span"

local match = string.match

local _M = {}

local NONE = {}

--- Is a path exempt from redirects?
-- @param path $uri
-- @tparam table|nil prefixes no-tls-redirect-locations
function _M.exempt(path, prefixes)
    for _, prefix in ipairs(prefixes or NONE) do
        if path:sub(1, #prefix) == prefix then
            return true
        end
    end
    return false
end

--- The name in a Host header, without its port; nil for one that may not stand in a Location.
function _M.name(host)
    return match(host, "^(%[[%x:.]+%])")
        or match(host, "^([%w._-]+)$")
        or match(host, "^([%w._-]+):%d*$")
end

--- Drop the slash at the end of a request target that has no query.
function _M.without_slash(uri)
    return uri:sub(-1) == "/" and not uri:find("?", 1, true) and uri:sub(1, -2) or uri
end

--- @tparam table redirect of the route: status, keepSlash, withPort
-- @tparam string name of name()
-- @param uri $request_uri: as the client sent it
-- @tparam number|nil port of https; nil for 443
function _M.location(redirect, name, uri, port)
    uri = redirect.keepSlash and uri or _M.without_slash(uri)
    port = port or redirect.withPort and 443
    return span.join("https://" .. name, port and ":" .. port or "", uri)
end

--- Make function(location, status), which answers with a redirect.
-- @tparam table o ngx; get: see variable.lua
function _M.sender(o)
    local ngx, get = o.ngx, o.get
    local function set_location(location)
        ngx.header["Location"] = location
    end
    return function(location, status)
        span.store(location, set_location, get, "sent_http_location")
        ngx.exit(status)
    end
end

return _M

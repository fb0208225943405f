--- The answers that a browser gets of a login: redirects, and short pages.
local host_name = require("headgate.pdk.text").host_name

local _M = { CALLBACK = "/.headgate/callback", LOGOUT = "/.headgate/logout" }

local PAGE = [[<!DOCTYPE html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>%s</title><h1>%s</h1><p>%s</p>%s</html>
]]

local function escape(text)
    return (text:gsub("[&<>\"']", function(c) return "&#" .. c:byte() .. ";" end))
end

--- @treturn string|nil the scheme and authority of the request; nil if they do not fit into a URL
function _M.origin(r)
    local authority = r:authority()
    local name = host_name(authority)
    return name and r:scheme() .. "://" .. name .. (authority:match(":%d+$") or "")
end

--- Is the browser loading a page? Scripts, images and forms could not follow a redirect to the
-- provider, or would lose their data.
function _M.is_navigation(r)
    local mode = r.get("http_sec_fetch_mode") -- browsers send it only over TLS
    if r.get("request_method") ~= "GET" then
        return false
    elseif mode then
        return mode == "navigate"
    end
    return (r.get("http_accept") or ""):find("text/html", 1, true) ~= nil
        and not r.get("http_x_requested_with")
end

--- A browser that stored the redirect to the provider would follow it after the login, too.
function _M.redirect(r, url)
    r:after_filters(function() r.response.set("Cache-Control", "no-store") end)
    return r:redirect(url, 303)
end

--- @tparam table|nil link { text, URL }
function _M.show(r, status, title, text, link)
    r.response.set("Cache-Control", "no-store")
    r.response.set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
    r.response.set("Referrer-Policy", "no-referrer") -- the URL may hold a code
    local anchor = link and ('<p><a href="%s">%s</a></p>'):format(escape(link[2]), link[1]) or ""
    return r:respond(status, PAGE:format(title, title, escape(text), anchor),
        "text/html; charset=utf-8")
end

return _M

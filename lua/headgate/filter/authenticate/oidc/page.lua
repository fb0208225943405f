--- The answers that a browser gets of a login: redirects, and short pages.
local auth_reason = require "headgate.pdk.auth_reason"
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

local function accepts_html(r)
    return (r.get("http_accept") or ""):find("text/html", 1, true) ~= nil
end

--- Does Sec-Fetch-Mode show that the response goes to a script or an image, and not to a window?
-- A service worker that passes a page load on, as with fetch(event.request), may change its mode
-- to "same-origin". The request keeps Upgrade-Insecure-Requests, which only page loads have.
function _M.is_subresource(r)
    local mode = r.get("http_sec_fetch_mode") -- browsers send it only over TLS
    if mode == "same-origin" then
        return r.get("http_upgrade_insecure_requests") ~= "1" or not accepts_html(r)
    end
    return mode ~= nil and mode ~= "navigate"
end

--- Is the browser loading a page? Scripts, images and forms could not follow a redirect to the
-- provider, or would lose their data.
function _M.is_navigation(r)
    if r.get("request_method") ~= "GET" then
        return false
    elseif r.get("http_sec_fetch_mode") then
        return not _M.is_subresource(r)
    end
    return accepts_html(r) and not r.get("http_x_requested_with")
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
    return r:respond(status, auth_reason(status), PAGE:format(title, title, escape(text), anchor),
        "text/html; charset=utf-8")
end

return _M

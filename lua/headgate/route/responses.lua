--- Sends the responses that the gateway makes itself: errors and redirects. In nginx, a call that sends a response ends the request, and
-- never returns. The fake nginx of the tests does return, so some functions here return true after sending, to stop their caller.

local as_span = require("headgate.ffi.span").of
local reasons = require "headgate.telemetry.reason"
local redirect = require "headgate.http.redirect"
local respond = require "headgate.http.respond"
local rewrite = require "headgate.http.rewrite"
local spelling = require "headgate.http.spelling"

local _M = {}

local NO_CONTENT, FIRST_STATUS_WITH_PAGE = 204, 300
local CLIENT_CLOSED = 499
local BODIES = {
    [400] = "400 Bad Request\n",
    [403] = "403 Forbidden\n",
    [404] = "default backend - 404",
    [500] = "500 Internal Server Error\n",
    [503] = "503 Service Temporarily Unavailable\n",
    [507] = "507 Insufficient Storage: the gateway has no room for further large request bodies\n",
    [508] = "508 Loop Detected: the backend of this host leads back to the gateway\n",
}

function _M.new(deps)
    local ngx = deps.ngx
    local get = deps.get
    local send_redirect = redirect.sender(deps)

    --- @tparam table|nil r the request object of the route's filters, which may provide a custom error page
    -- @tparam string|nil text replaces the usual body
    local function send_error(status, reason, retry_after, r, text)
        reasons.set_if_error(ngx, status, reason)
        local body = text or BODIES[status]
        if retry_after then
            ngx.header["Retry-After"] = retry_after
        end
        if status < FIRST_STATUS_WITH_PAGE and status ~= NO_CONTENT then -- ngx.exit would respond from Lua, without the care of send()
            return respond.send(ngx, status, body or "")
        end
        local has_custom_page = r and r.intercepts and r.intercepts[status]
        if not body or has_custom_page then
            respond.ignore_expectation(ngx)
            return ngx.exit(status) -- nginx's own page, or error_page
        end
        return respond.send(ngx, status, body, "text/plain; charset=utf-8")
    end

    --- Respond with 503 because the backend cannot take the request. If the route has a response cache, send nothing yet, because the cache
    -- may still have a response.
    -- @treturn boolean true if a response was sent
    local function reject_unavailable(r, reason, retry_after)
        if reason == "client-gave-up" then -- Nobody gets the response, so it must not count as a server error.
            reasons.exit(ngx, CLIENT_CLOSED, reason)
            return true
        end
        if r and r.cache and not r.explaining then -- a dry run by `headgate explain` does not use the cache
            r.retry_after = retry_after
            r.cache_only = true
            r.no_backend_reason = reason
            return false
        end
        send_error(503, reason, retry_after, r)
        return true
    end

    --- @tparam string fallback_host the hostname for the Location header if $headgate_host is not usable
    -- @treturn boolean true if a response was sent
    local function redirect_to_https(redirect_settings, fallback_host, path, scheme, config_version)
        -- If a trusted proxy may be in front, the connection's scheme can differ from the client's.
        if scheme == "forwarded" then
            scheme = get("headgate_scheme")
        end
        if scheme ~= "http" then
            return false
        end
        local global_settings = deps.settings:get("global", config_version) or {}
        if redirect.exempt(path, global_settings.noTLSRedirect) then
            return false
        end
        local host = redirect.name(get("headgate_host") or "") or redirect.name(fallback_host)
        if not host then
            -- Fail closed. Otherwise a malformed Host header would get the page served without TLS.
            send_error(400, "bad-request")
            return true
        end
        local target = get("request_uri", as_span)
        send_redirect(redirect.location(redirect_settings, host, target, global_settings.redirectPort), redirect_settings.status)
        return true
    end

    local function redirect_to_origin(route, captures, path)
        -- Take only the query from rewrite.build. The path is built separately, so that it keeps the client's percent-encoding.
        local _, template_query = rewrite.build(route.rewrite, captures, ngx.escape_uri)
        local query = rewrite.join_query(template_query or "", get("args"))
        local new_path = spelling.rewrite_for_redirect(route.rewrite, captures, get("request_uri"), path, deps.re_find)
        local location = route.origin .. new_path
        if query ~= "" then
            location = location .. "?" .. query
        end
        send_redirect(location, 302)
    end

    return {
        send_error = send_error,
        reject_unavailable = reject_unavailable,
        redirect_to_https = redirect_to_https,
        redirect_to_origin = redirect_to_origin,
    }
end

return _M

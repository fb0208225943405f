--- Sends the responses that the gateway makes itself: errors and redirects. Each of them ends the
-- request, so in nginx these functions do not return once they have responded.
local in_place = require("headgate.ffi.span").of
local reasons = require "headgate.telemetry.reason"
local redirect = require "headgate.http.redirect"
local respond = require "headgate.http.respond"
local rewrite = require "headgate.http.rewrite"
local spelling = require "headgate.http.spelling"

local _M = {}

local BODIES = {
    [400] = "400 Bad Request\n",
    [403] = "403 Forbidden\n",
    [404] = "default backend - 404",
    [500] = "500 Internal Server Error\n",
    [503] = "503 Service Temporarily Unavailable\n",
    [507] = "507 Insufficient Storage: the gateway has no room for further large request bodies\n",
    [508] = "508 Loop Detected: the backend of this host leads back to the gateway\n",
}

--- @tparam table o
--   ngx       nginx's table
--   get       reads a variable (ffi/variable.lua)
--   settings  the pushed settings
--   re_find   runs the regular expression of a rewrite
-- @treturn table answer, lack_backend, redirected and elsewhere
function _M.new(o)
    local ngx = o.ngx
    local get = o.get
    local send_redirect = redirect.sender(o)

    --- nginx would ask a client that waits (Expect: 100-continue) for a body that nobody reads.
    local function ask_for_no_body()
        if get("http_expect", in_place) then
            ngx.req.clear_header("Expect")
        end
    end

    --- Respond with an error.
    -- @tparam string reason why the request fails; see telemetry/reason.lua
    -- @tparam table|nil r the request of filters.lua, whose route may have an error page
    -- @tparam string|nil text replaces the usual body
    local function answer(status, reason, retry_after, r, text)
        reasons.set_if_error(ngx, status, reason)
        local body = text or BODIES[status]
        ask_for_no_body()
        if retry_after then
            ngx.header["Retry-After"] = retry_after
        end
        if not body or r and r.intercepts and r.intercepts[status] then
            return ngx.exit(status) -- nginx's own page, or error_page
        end
        return respond(ngx, status, body, "text/plain; charset=utf-8")
    end

    --- Answer 503 because the backend cannot take a request, unless a cache may have the answer.
    -- @treturn boolean true if the request was answered
    local function lack_backend(r, reason, retry_after)
        if r and r.cache and not r.explaining then
            r.cache_only, r.retry_after = true, retry_after
            r.no_backend_reason = reason
            return false
        end
        answer(503, reason, retry_after, r)
        return true
    end

    --- Redirect a request that came over http to https, unless its path is exempt.
    -- @treturn boolean true if the request was answered
    local function redirected(rule, name, path, scheme, stamp)
        if (scheme == "forwarded" and get("headgate_scheme") or scheme) ~= "http" then
            return false
        end
        local settings = o.settings:get("global", stamp) or {}
        if redirect.exempt(path, settings.noTLSRedirect) then
            return false
        end
        local host = redirect.name(get("headgate_host") or "") or redirect.name(name)
        if not host then
            -- To serve in the clear what must be redirected would let any odd Host through.
            answer(400, "bad-request")
            return true
        end
        local target = get("request_uri", in_place)
        send_redirect(redirect.location(rule, host, target, settings.redirectPort), rule.status)
        return true
    end

    --- Redirect the client to the URL of a rewrite-target that names another host.
    local function elsewhere(route, captures, path)
        local _, query = rewrite.build(route.rewrite, captures, ngx.escape_uri)
        query = rewrite.join_query(query or "", get("args"))
        local to = spelling.write(route.rewrite, captures, get("request_uri"), path, o.re_find)
        send_redirect(route.origin .. to .. (query == "" and "" or "?" .. query), 302)
    end

    return {
        answer = answer,
        lack_backend = lack_backend,
        redirected = redirected,
        elsewhere = elsewhere,
    }
end

return _M

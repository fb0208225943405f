--- Keeps sensitive request headers away from filters, variables and backends.
--
-- A "check" is a filter that decides whether a request is allowed. It does not remove such a header itself. It declares the
-- header in its "build" hook, and route/entry.lua removes it before any filter runs. There are two kinds:
--
--   identity header   The backend trusts it, so a value from the client is forged. Example: X-User.
--   credential        The client proves who it is with it. Example: X-Api-Key. Its value moves to
--                     r.withheld, where checks find it.
--
-- A "policy" is an EdgePolicy. Its `forward` block lists the headers in which the backend gets the verified identity.
-- `r` is the request object. All header names in this module are in lower case.
local cookies = require "headgate.pdk.cookies"
local span = require "headgate.ffi.span"

local _M = {}

local NONE = {}

--- Declare a header that only the gateway may set on a route.
-- @tparam string setter "policy" if a policy's `forward` block sets it, or "server" if an authentication server does
function _M.declare_identity(route, name, setter)
    route.identity_headers = route.identity_headers or {}
    -- If both declare the header, "policy" wins.
    if route.identity_headers[name] ~= "policy" then
        route.identity_headers[name] = setter
    end
end

--- @treturn string|nil the setter that was declared for an identity header
function _M.identity_setter(route, name)
    return (route.identity_headers or NONE)[name]
end

--- Has an earlier policy put a verified identity into a header? Later checks must not replace it.
function _M.holds_identity(r, name)
    return _M.identity_setter(r.route, name) == "policy" and r:header(name) ~= nil
end

--- Declare a header that carries the credential of a check.
-- @tparam table check
--   id: the name of its policy or filter
--   owner: the level at which the check is attached, as passed to "build"; a Gateway has a lower number than its routes
--   recognizes: an optional function(r) for a header that may also be meant for the backend, such as Authorization.
--     The header is then withheld only if the function returns true.
--   forwarded: true if the check later passes the header to the backend (see declare_handover)
function _M.declare_credential(route, name, check)
    route.credential_headers = route.credential_headers or {}
    route.credential_headers[name] = route.credential_headers[name] or {}
    table.insert(route.credential_headers[name], check)
end

--- Register a function that passes a credential to the backend, for policies that ask for that. It runs after all checks have
-- allowed the request, and before the "send" hooks. So neither other checks nor a Service that renders error pages see the credential.
-- @tparam function hand_over function(r), which sets request headers
function _M.declare_handover(route, hand_over)
    route.handovers = route.handovers or {}
    table.insert(route.handovers, hand_over)
end

--- May a check give a withheld header to the backend? It may not if another check of the route has
-- declared the same header, and keeps it away from backends.
-- @tparam string id of the check, as for declare_credential()
function _M.may_forward(route, name, id)
    for _, check in ipairs(route.credential_headers[name]) do
        if check.id ~= id and not check.forwarded then
            return false
        end
    end
    return true
end

--- @treturn string|nil the first value of a withheld header
-- @treturn number how often the client sent it
local function withheld(r, name)
    local value = r.withheld and r.withheld[name]
    if type(value) == "table" then
        return value[1], #value
    elseif value then
        return value, 1
    end
    return nil, 0
end
_M.withheld = withheld

--- Read a credential, whether or not it has been withheld.
-- @return the first value of the header or nil, and how often the client sent it
function _M.read(r, name)
    local value, count = withheld(r, name)
    if not value then
        value, count = r:header(name)
    end
    return value, count
end

--- Move a header from the request to r.withheld, unless that has been done.
function _M.withhold(r, name)
    if r.withheld and r.withheld[name] then
        return
    end
    local value, count = r:header(name)
    if value then
        r.withheld = r.withheld or {}
        -- Store a repeated header as a list. The argument 0 lifts the limit on the number of headers.
        r.withheld[name] = count == 1 and value or ngx.req.get_headers(0)[name]
        ngx.req.clear_header(name)
    end
end

--- Report whether the running check may show a withheld header to an authentication server or a plugin. It may show its own
-- credential, and the credentials of checks at a more specific level: a route cannot hide anything from its Gateway. For example, the
-- Gateway's authentication server may see a route's API key, but a route's server must not see the Gateway's API key.
-- A header that a `forward` block sets is never shown, because the client's value is forged.
-- @tparam string|nil id of the running check, as for declare_credential()
function _M.may_disclose(r, name, id)
    local checks = (r.route.credential_headers or NONE)[name]
    -- r.step is the step of the access checks that is running, or nil before they begin. r.step.owner is its level.
    if not checks or not r.step or _M.identity_setter(r.route, name) == "policy" then
        return false
    end
    for _, check in ipairs(checks) do
        -- The header belongs to another check at the same or a less specific level.
        if check.id ~= id and check.owner <= r.step.owner then
            return false
        end
    end
    return true
end

--- Temporarily restore the withheld headers that the check may disclose, and call callback(conf, r).
-- The callback may yield, but must not end the request.
-- @return the callback's result, which must not be nil or false
function _M.with_disclosed(r, id, callback, conf)
    if not r.withheld then
        return callback(conf, r)
    end
    local restored = {}
    for name, value in pairs(r.withheld) do
        if _M.may_disclose(r, name, id) and not r:header(name) then
            ngx.req.set_header(name, value)
            restored[#restored + 1] = name
        end
    end
    local ok, result = pcall(callback, conf, r)
    for _, name in ipairs(restored) do -- also after an error, which may lead to an error page
        ngx.req.clear_header(name)
    end
    if not ok or not result then
        error(result, 0)
    end
    return result
end

--- Read the Cookie header before its sessions are removed. $http_cookie is of no use here: nginx
-- may cache its value, and would then still show the sessions to filters.
-- @tparam function find_header takes a header name and a constructor for the value; returns the first value and the number of values
-- @return a string, a span (a string-like view of nginx's memory, which avoids a copy), or nil
function _M.cookie_header(find_header)
    local header, count = find_header("cookie", span.of)
    if count > 1 then
        header = table.concat(ngx.req.get_headers(0).cookie, "; ")
    end
    return header
end

--- Remove the sessions of all logins from the Cookie header.
-- @return the header as the client sent it; nil if it had no session
function _M.remove_sessions(find_header)
    local header = _M.cookie_header(find_header)
    if not header or not header:find(cookies.SESSION, 1, true) then
        return nil
    end
    ngx.req.set_header("Cookie", cookies.without_sessions(tostring(header)))
    return header
end

return _M

--- Lets bans see the headers that were removed from a request: forged ones, and credentials.
-- Backends, authentication servers and responses must not see them. So a request with such a header
-- has a second set of variables, r.snippet.claimed, with the values that the client sent:
--
--   doubted  a value is forged, so it may get the request refused, but never admitted
--   secret   a value is a credential, so no rewrite may reveal anything about it
local credentials = require "headgate.pdk.credentials"
local header_variable = require("headgate.pdk.text").header_variable

local _M = {}

local NONE = {}

--- Begin the second set of variables, if the program reads a header that was removed.
-- @tparam table program of scopes.prepare
-- @tparam boolean has_trusted_proxies only those may send the headers that describe a client
function _M.begin(r, program, has_trusted_proxies)
    local claimed = { values = {} }

    local function add(header, value, is_credential)
        local name = header_variable(header)
        -- That filter writes these headers itself.
        local replaced = r.route.steps.client_certificate and name:find("^http_ssl_client_")
        if not program.kept[name] or replaced then
            return
        end
        claimed.values[name] = value
        claimed.secret = claimed.secret or is_credential
        claimed.doubted = claimed.doubted or credentials.identity_setter(r.route, header) ~= nil
            or has_trusted_proxies and not is_credential
    end

    for header, value in pairs(r.removed or NONE) do
        add(header, value, false)
    end
    for header in pairs(r.withheld or NONE) do
        add(header, credentials.withheld(r, header), true)
    end
    if next(claimed.values) then
        for name, value in pairs(r.snippet.values) do
            claimed.values[name] = claimed.values[name] or value
        end
        r.snippet.claimed = claimed
    end
end

--- Call f(r, argument) with the variables that the client claims.
function _M.call(r, f, argument)
    local s, claimed = r.snippet, r.snippet.claimed
    local values, groups = s.values, s.groups
    s.values, s.groups = claimed.values, claimed.groups or groups
    local result = f(r, argument)
    claimed.groups = s.groups ~= groups and s.groups or nil
    s.values, s.groups = values, groups
    return result
end

return _M

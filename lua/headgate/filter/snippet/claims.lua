--- Keeps the values of the headers that forwarding.lua has removed. Bans see them; backends,
-- authentication servers and responses do not. So a request with such a header has a second set of
-- variables, r.snippet.claimed, with the values that the client sent.
local header_variable = require("headgate.pdk.text").header_variable

local _M = {}

local NONE = {}

--- Begin the second set of variables, if the program reads a header that was removed.
-- @tparam table program of scopes.prepare
-- @tparam boolean doubted there are trusted proxies, so these headers must not admit this client
function _M.begin(r, program, doubted)
    local s, values = r.snippet, nil
    for header, value in pairs(r.removed or NONE) do
        local name = header_variable(header)
        -- That filter writes these headers itself.
        local replaced = r.route.steps.client_certificate and name:find("^http_ssl_client_")
        if program.kept[name] and not replaced then
            values = values or {}
            values[name] = value
        end
    end
    if values then
        for name, value in pairs(s.values) do
            values[name] = values[name] or value
        end
        s.claimed = { values = values, doubted = doubted }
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

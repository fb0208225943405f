--- Lets the blocking rules of nginx configuration snippets see request headers that the proxy has removed. For example, `if
-- ($http_x_api_key = revoked) { return 403; }` must still work if a policy hides that header.
--
-- The proxy removes forged headers (kept in r.removed) and credentials (kept in r.withheld) from the request `r`. Their values must not
-- leak to backends, authentication servers or responses, so the ordinary snippet variables do not have them. Instead, the request gets a
-- second set of snippet variables, r.snippet.original:
--
--   values          the variables, with the header values that the client sent
--   may_be_forged   true if a value may be forged, so it may cause a rejection but must never grant access
--   has_credential  true if a value is a credential, so no rewrite may reveal anything about it
local credentials = require "headgate.pdk.credentials"
local header_variable = require("headgate.pdk.text").header_variable

local _M = {}

local EMPTY = {}

--- Create the second set of variables, if the snippet reads a header that was removed.
-- @tparam table program the compiled snippet; program.header_readers is the set of header variables that it reads
-- @tparam boolean has_trusted_proxies true if only trusted proxies may send headers that describe the client
function _M.begin(r, program, has_trusted_proxies)
    local original = { values = {} }

    local function add(header, value, is_credential)
        local name = header_variable(header) -- "x-api-key" becomes "http_x_api_key"
        -- The client certificate filter sets the ssl-client-* headers itself, so ignore the client's values. route.steps holds the
        -- route's filters by name.
        local replaced = r.route.steps.client_certificate and name:find("^http_ssl_client_")
        if not program.header_readers[name] or replaced then
            return
        end
        original.values[name] = value
        original.has_credential = original.has_credential or is_credential
        -- A value may be forged in two cases. The first is a header that only the gateway may set; identity_setter then returns who
        -- provides its value. The second is a header that only trusted proxies may send.
        local only_for_proxies = has_trusted_proxies and not is_credential
        if not original.may_be_forged then
            local only_for_gateway = credentials.identity_setter(r.route, header) ~= nil
            original.may_be_forged = only_for_gateway or only_for_proxies
        end
    end

    for header, value in pairs(r.removed or EMPTY) do
        add(header, value, false) -- not a credential
    end
    for header in pairs(r.withheld or EMPTY) do
        local value = credentials.withheld(r, header)
        add(header, value, true) -- a credential
    end
    if next(original.values) then
        -- Copy the ordinary variables too, so that the second set is complete.
        for name, value in pairs(r.snippet.values) do
            original.values[name] = original.values[name] or value
        end
        r.snippet.original = original
    end
end

--- Call f(r, argument) with the second set of variables in place of the ordinary set, and then switch back. `groups` holds the captures of
-- the last regex match, such as $1. The second set uses the ordinary captures until a match of its own replaces them.
function _M.call(r, f, argument)
    local state, original = r.snippet, r.snippet.original
    local values, groups = state.values, state.groups
    state.values = original.values
    state.groups = original.groups or groups
    local result = f(r, argument)
    -- Save the captures for the next call, but only if they are not the ordinary ones.
    if state.groups == groups then
        original.groups = nil
    else
        original.groups = state.groups
    end
    state.values, state.groups = values, groups
    return result
end

return _M

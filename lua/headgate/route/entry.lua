--- Removes sensitive headers before a request enters the filters of its route. Authentication checks declare the headers that carry
-- credentials or the user's identity (pdk/credentials.lua). Removing them here, in one place, ensures that no other filter, variable,
-- mirror or error page can read them. Design page 0031 in docs/design gives the reasons.
local chain = require "headgate.route.chain"
local credentials = require "headgate.pdk.credentials"
local forwarding = require "headgate.http.forwarding"

local _M = {}

local NONE = {}

-- Move a credential header, such as X-Api-Key, from the request `r` to r.withheld, where its check can still read it. If the check has
-- a `recognizes` function, do so only if that function reports that the value is meant for this check.
local function withhold(credential, r)
    if not credential.recognizes or credential.recognizes(r) then
        credentials.withhold(r, credential.name)
    end
end

--- Remove an identity header, such as X-User, that the client has sent.
-- Its value is saved in r.removed, because a deny rule may match on it.
local function remove_forged(name, r)
    local value = r:header(name)
    if value then
        r.removed = r.removed or {}
        r.removed[name] = r.removed[name] or value
        ngx.req.clear_header(name)
    end
end

--- Remove other spellings of the declared headers, such as X_User for X-User. is_reserved is the function that recognizes them.
local function remove_lookalikes(is_reserved)
    forwarding.clear_lookalikes(ngx.req, is_reserved)
end

--- Build the function that removes a route's sensitive headers. The route's filters must already be built.
-- @tparam boolean odd_headers true if nginx accepts names such as X_User, which backends read as X-User
-- @treturn function|nil function(r); nil if there is nothing to remove
function _M.build(route, odd_headers)
    -- chain(previous, hook, argument) returns a function(r) that calls previous(r) and then hook(argument, r).
    -- On a route with a login, the chain starts with the function that hides the session cookies.
    local remove_headers = route.withhold_sessions
    local declared_names = {}
    -- route.credential_headers maps the name of each credential header to the checks that read it.
    for name, checks in pairs(route.credential_headers or NONE) do
        declared_names[#declared_names + 1] = name
        for _, check in ipairs(checks) do
            remove_headers = chain(remove_headers, withhold, { name = name, recognizes = check.recognizes })
        end
    end
    for name in pairs(route.identity_headers or NONE) do
        remove_headers = chain(remove_headers, remove_forged, name)
        declared_names[#declared_names + 1] = name
    end
    if odd_headers and declared_names[1] then
        -- forwarding.reserved returns the function is_reserved for these names.
        remove_headers = chain(remove_headers, remove_lookalikes, forwarding.reserved(declared_names))
    end
    return remove_headers
end

return _M

--- The one entry of a request into the filters of its route. It removes the headers that the checks
-- of the route have declared (pdk/credentials.lua), so no filter, variable, mirror or error page
-- can read them. docs/design/0031-guards.md gives the reasons.
local chain = require "headgate.route.chain"
local credentials = require "headgate.pdk.credentials"
local forwarding = require "headgate.http.forwarding"

local _M = {}

local NONE = {}

local function withhold(credential, r)
    if not credential.recognizes or credential.recognizes(r) then
        credentials.withhold(r, credential.name)
    end
end

--- The value stays in r.removed, because a ban may refuse a request by it.
local function remove_forged(name, r)
    local value = r:header(name)
    if value then
        r.removed = r.removed or {}
        r.removed[name] = r.removed[name] or value
        ngx.req.clear_header(name)
    end
end

local function remove_lookalikes(is_reserved)
    forwarding.clear_lookalikes(ngx.req, is_reserved)
end

--- Make the entry of a route whose filters have been built.
-- @tparam boolean odd_headers nginx accepts names such as X_User, which backends read as X-User
-- @treturn function|nil function(r); nil if there is nothing to remove
function _M.build(route, odd_headers)
    local enter = route.withhold_sessions
    local declared = {}
    for name, checks in pairs(route.credential_headers or NONE) do
        declared[#declared + 1] = name
        for _, check in ipairs(checks) do
            enter = chain(enter, withhold, { name = name, recognizes = check.recognizes })
        end
    end
    for name in pairs(route.identity_headers or NONE) do
        enter = chain(enter, remove_forged, name)
        declared[#declared + 1] = name
    end
    if odd_headers and declared[1] then
        enter = chain(enter, remove_lookalikes, forwarding.reserved(declared))
    end
    return enter
end

return _M

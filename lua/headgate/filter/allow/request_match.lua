--- Tests the conditions of an `allow` rule that do not depend on the client's identity: the HTTP method and the client IP. Both the
-- access decision (handler.lua) and its log message (reasons.lua) use this module, so they cannot disagree.
local overrides_method = require("headgate.pdk.exceptions").overrides_method

local _M = {}

--- Test a request against one rule. A request with a method override, such as X-HTTP-Method-Override, matches no list of methods.
-- @tparam table rule has the optional fields `allowed`, a set of HTTP methods, and `clients`, which selects client IPs
-- @tparam table r the request object
-- @treturn boolean|nil whether the request matches; nil if the rule's IP list or the GeoIP database is missing
-- @treturn string|nil why the request does not match
function _M.test(rule, r)
    if rule.allowed and not rule.allowed[r.get("request_method")] then
        return false, "the method is not listed"
    elseif rule.allowed and overrides_method(r) then
        return false, "the request overrides its method"
    end
    local listed = not rule.clients or r:client_among(rule.clients)
    if listed == nil then
        return nil, "the address list or the GeoIP database is missing"
    elseif not listed then
        return false, "the client IP is not listed"
    end
    return true
end

return _M

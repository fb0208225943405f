--- Marks a route as protected by the ModSecurity web application firewall (inspection.Filter in Go). ModSecurity itself runs in the
-- nginx location that serves the route. This filter only records that the route must not be served without it, and adds a line to the
-- output of `headgate explain`.
local _M = {}

function _M.new()
    return {
        choose = function(_, r)
            r:note("ModSecurity inspects the request and may refuse it; explain does not run it")
        end,
    }
end

return _M

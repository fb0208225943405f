--- Marks a route as protected by the ModSecurity web application firewall (inspection.Filter in Go). ModSecurity itself runs in the
-- nginx location that serves the route. This filter does not touch the request, but its presence makes the route fail closed: if a
-- route has filters, a worker whose nginx.conf lacks the route's location responds with 503.
local _M = {}

function _M.new()
    return {
        -- This hook runs before the backend is chosen for the request `r`. note() only adds a line to the output of `headgate explain`.
        choose = function(_, r)
            r:note("ModSecurity inspects the request and may refuse it; explain does not run it")
        end,
    }
end

return _M

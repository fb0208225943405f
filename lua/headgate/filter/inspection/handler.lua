--- Marks a route that must not be served without ModSecurity (inspection.Filter). The location of
-- its profile does the work.
local _M = {}

function _M.new()
    return {
        choose = function(_, r)
            r:note("ModSecurity inspects the request and may refuse it; explain does not run it")
        end,
    }
end

return _M

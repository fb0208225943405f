--- Gives every request the same answer, once all checks have passed (respond.Filter).
local _M = {}

local function choose(conf, r)
    r:note("EdgePolicy " .. conf.policy .. " has a fixed answer")
    return r:respond(conf.status, "fixed-response", conf.body, conf.contentType)
end

function _M.new()
    return { choose = choose }
end

return _M

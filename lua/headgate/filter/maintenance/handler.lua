--- Answers 503 to all clients but those that may bypass it (maintenance.Filter).
local _M = {}

local function access(conf, r)
    for _, entry in ipairs(conf.list) do
        if not r:exempt(entry) then
            if not (entry.bypass and r:client_among(entry.bypass)) then
                r:note("the route is closed by maintenance of EdgePolicy " .. entry.policy)
                return r:answer(503, "maintenance", entry.retryAfter)
            end
            r:note("the client may bypass maintenance of EdgePolicy " .. entry.policy)
        end
    end
end

--- A request of auth-url may use a route whose maintenance the client may bypass.
function _M.skippable(conf, _, _, r)
    for _, entry in ipairs(conf.list) do
        if not (entry.bypass and r:client_among(entry.bypass)) then
            return false
        end
    end
    return true
end

function _M.new()
    return { access = access, early = function() return true end }
end

return _M

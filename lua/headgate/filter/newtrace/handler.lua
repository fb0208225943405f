--- Removes the client's trace context (model.NewTrace), before an auth server or a peer sees it.
local covers = require("headgate.telemetry.tracing").covers

local _M = {}

--- @tparam table env ngx, config
function _M.new(env)
    return {
        first = function(_, r)
            local settings = env.config.tracing
            if settings and covers(settings, r.route) then
                return -- tracing.lua has replaced it
            end
            env.ngx.req.clear_header("traceparent")
            env.ngx.req.clear_header("tracestate")
        end,
    }
end

return _M

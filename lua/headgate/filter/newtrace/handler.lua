--- Removes the client's trace context (newtrace.Filter), before an auth server or a peer sees it.
local _M = {}

function _M.new(pdk)
    return {
        first = function(_, r)
            if pdk.traces(r.route) then
                return -- tracing.lua has replaced it
            end
            ngx.req.clear_header("traceparent")
            ngx.req.clear_header("tracestate")
        end,
    }
end

return _M

--- Removes the client's trace context (model.NewTrace), before an auth server or a peer sees it.
local _M = {}

--- @tparam table env ngx
function _M.new(env)
    return {
        first = function()
            env.ngx.req.clear_header("traceparent")
            env.ngx.req.clear_header("tracestate")
        end,
    }
end

return _M

--- A body filter that marks the last data of an HTTP/2 response as its end, which saves nginx a write.
local _M = {}

-- Each look at the received bytes takes memory until the request ends, and a larger response gains nothing from one write less.
local MAX_BYTES = 256 * 1024

--- @tparam table deps
--   ngx        nginx's table
--   variables  reads nginx variables. get_integer gives nil for the list of values that a variable has after a retry.
function _M.new(deps)
    local ngx, get_integer, is_non_empty = deps.ngx, deps.variables.get_integer, deps.variables.is_non_empty
    return function()
        if not is_non_empty("http2") then
            return
        end
        -- The client gets no Content-Length if the backend's response is chunked, or if nginx compresses it.
        local length = get_integer("sent_http_content_length")
        if not length or length > MAX_BYTES or length ~= get_integer("upstream_response_length") then
            return
        end
        -- The two lengths can also be equal by chance, if the client gets another body than the backend has announced.
        if length == get_integer("upstream_http_content_length") then
            ngx.arg[2] = true
        end
    end
end

return _M

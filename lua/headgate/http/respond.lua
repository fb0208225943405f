--- Sends the responses that Lua writes itself.
--
-- No header filter may replace such a response. nginx would run its error page inside ngx.print, and could end the request under the
-- running coroutine, which crashes the worker with lua-nginx-module 0.10.23.
local _M = {}

-- A ModSecurity rule in nginx.conf exempts a response with this header from the rules for responses.
local OWN_RESPONSE_HEADER = "X-Headgate-Own-Response"

local STATUSES_WITHOUT_BODY = { [204] = true, [304] = true }

-- Sending headers never yields, so these describe the current request.
local is_sending_headers, is_marked, failure_body = false, false, nil

local is_inspected = function() return false end

--- @tparam function predicate reports whether ModSecurity sees the response of the current request
function _M.set_inspection_test(predicate)
    is_inspected = predicate
end

function _M.is_inspected()
    return is_inspected()
end

--- nginx would replace the response by a 412. That can follow any status, because a plugin may change it to 200.
function _M.ignore_preconditions(ngx)
    ngx.req.clear_header("If-Match")
    ngx.req.clear_header("If-Unmodified-Since")
end

--- With the header, nginx would respond to "Expect: 100-continue", even after the final response, and the client would send a body that
-- nobody reads.
function _M.ignore_expectation(ngx)
    ngx.req.clear_header("Expect")
end

--- Before 0.10.27, lua-nginx-module leaves the request's body unread if the response has none. nginx then runs that body as the next
-- request. Call this after the header filters, which may have changed the status.
-- @treturn boolean false if the body is malformed, so that the connection must be closed
local function discard_unread_body(ngx)
    if STATUSES_WITHOUT_BODY[ngx.status] or ngx.req.get_method() == "HEAD" then
        return (pcall(ngx.req.discard_body))
    end
    return true
end

--- Send a whole response, and end the request.
-- @tparam string|nil content_type nil leaves the header as it is
function _M.send(ngx, status, body, content_type)
    _M.ignore_preconditions(ngx)
    _M.ignore_expectation(ngx)
    ngx.status = status
    if content_type then
        ngx.header["Content-Type"] = content_type
    end
    ngx.header["Content-Length"] = #body
    is_marked = is_inspected()
    if is_marked then
        ngx.header[OWN_RESPONSE_HEADER] = "1"
    end
    is_sending_headers, failure_body = true, nil
    local ok, err = pcall(ngx.send_headers)
    is_sending_headers, is_marked = false, false
    if not ok then
        error(err, 0)
    end
    if not discard_unread_body(ngx) then
        return ngx.exit(ngx.ERROR)
    end
    ngx.print(failure_body or body)
    return ngx.exit(ngx.HTTP_OK) -- only ends the request; the status has already been sent
end

--- Call this in the header filter phase, which follows that of ModSecurity.
function _M.remove_mark(ngx)
    if is_marked then
        ngx.header[OWN_RESPONSE_HEADER] = nil
    end
end

--- Turn the response that Lua is sending into an error, in the header filter phase.
-- @treturn boolean false if the response is not Lua's, and so is unchanged
function _M.fail_in_place(ngx, status)
    if not is_sending_headers then
        return false
    end
    for name in pairs(ngx.resp.get_headers(0)) do
        ngx.header[name] = nil
    end
    failure_body = status .. "\n"
    ngx.status = status
    ngx.header["Content-Type"] = "text/plain; charset=utf-8"
    ngx.header["Content-Length"] = #failure_body
    return true
end

return _M

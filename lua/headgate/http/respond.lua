--- Send a whole response, and end the request.
-- @tparam string|nil content_type nil leaves the header as it is
return function(ngx, status, body, content_type)
    ngx.status = status
    if content_type then
        ngx.header["Content-Type"] = content_type
    end
    ngx.header["Content-Length"] = #body
    ngx.print(body)
    return ngx.exit(ngx.HTTP_OK) -- only ends the request; the status has already been sent
end

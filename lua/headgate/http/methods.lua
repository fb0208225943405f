--- Says which requests may be sent twice.
local _M = {}

-- The idempotent methods of RFC 9110, of WebDAV, and QUERY.
local IDEMPOTENT = {}
for method in ("GET HEAD OPTIONS PUT DELETE QUERY PROPFIND PROPPATCH REPORT SEARCH MKCOL COPY MOVE UNLOCK"):gmatch("%S+") do
    IDEMPOTENT[method] = true
end

--- An unknown method may be a write, so it counts as not idempotent. nginx itself assumes the opposite.
function _M.is_idempotent(method)
    return IDEMPOTENT[method] == true
end

return _M

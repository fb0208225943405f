--- Reads the body of the request, whether nginx holds it in memory or in a file. The backend still
-- gets it.
local _M = {}

local PIECE = 64 * 1024
-- After so many pieces, the worker serves other requests for a moment.
local PIECES_PER_TURN = 32

local function from_file(ngx, path, most, take)
    local file, err = io.open(path, "rb")
    if not file then
        ngx.log(ngx.ERR, "cannot read the body of the request: ", err)
        return nil, 500
    end
    local size, read, pieces = file:seek("end"), 0, 0
    file:seek("set")
    while size <= most and read < size do
        local piece = file:read(PIECE)
        if not piece then
            break
        end
        take(piece)
        read, pieces = read + #piece, pieces + 1
        if pieces % PIECES_PER_TURN == 0 then
            ngx.sleep(0.001)
        end
    end
    file:close()
    if read == size then
        return true
    end
    return nil, size > most and 413 or 500
end

--- Pass the body to a function, piece by piece. This yields.
-- @tparam number most bytes
-- @treturn[1] true
-- @return[2] nil, and the status that refuses the request
function _M.each(r, most, take)
    local ngx, length = r.phase.ngx, r.body_length()
    if length > most then
        return nil, 413
    elseif length ~= 0 and not r:reserve_body(length) then
        return nil, 507
    end
    -- lua-nginx-module 0.10.26 refuses all requests of HTTP/2 that have no Content-Length.
    if not pcall(ngx.req.read_body) then
        return length == 0 or nil, 411
    end
    local path = ngx.req.get_body_file()
    if path then
        return from_file(ngx, path, most, take)
    end
    local body = ngx.req.get_body_data() or ""
    if #body > most then
        return nil, 413
    end
    take(body)
    return true
end

--- @treturn string|nil the body; or nil, and the status that refuses the request
function _M.whole(r, most)
    local pieces = {}
    local ok, status = _M.each(r, most, function(piece) pieces[#pieces + 1] = piece end)
    return ok and table.concat(pieces), status
end

return _M

--- Serves HTTP/2 in the clear beside HTTP/1.1 with nginx before 1.25.1, which takes the preface of
-- HTTP/2 for a bad request. The error page of that request gives the client's socket to a new
-- connection of the same worker: see docs/design/0024-h2c.md.
local connection = require "headgate.ffi.h2c"

local _M = {}

local BAD_REQUEST, NO_ANSWER = 400, 444
-- nginx stops reading the request line here.
local BEGINNING = "PRI *"

--- The PROXY header again, because the new connection expects one, too.
local function proxy_header(var)
    local client = var.proxy_protocol_addr or ""
    if client == "" then
        return "PROXY UNKNOWN\r\n"
    end
    return ("PROXY %s %s %s %s %s\r\n"):format(client:find(":", 1, true) and "TCP6" or "TCP4",
        client, var.proxy_protocol_server_addr, var.proxy_protocol_port,
        var.proxy_protocol_server_port)
end

--- @tparam table o ngx; status: function() that of the answer so far; route: the router's phase
-- @treturn function function(scheme), for server_rewrite_by_lua
-- @treturn function function(proxy_protocol), for rewrite_by_lua of @headgate_h2c
function _M.new(o)
    local ngx, var, status, route = o.ngx, o.ngx.var, o.status, o.route
    local logged = 0

    local function refused()
        if var.connection_requests == "1" and (var.request or ""):sub(1, #BEGINNING) == BEGINNING
            and (var.http2 or "") == "" then
            return ngx.exec("@headgate_h2c")
        end
        return ngx.exit(BAD_REQUEST)
    end

    local function enter(scheme)
        if status() == BAD_REQUEST then
            return refused()
        end
        route(scheme)
    end

    local function switch(proxy_protocol)
        local _ = var.server_addr -- has nginx ask the socket while that is possible
        local err = connection.restart(proxy_protocol and proxy_header(var) or "", ngx.sleep)
        if err and logged ~= ngx.time() then
            logged = ngx.time()
            ngx.log(ngx.ERR, "HTTP/2 without TLS: ", err)
        end
        return ngx.exit(NO_ANSWER)
    end

    return enter, switch
end

return _M

--- A peer may close a keepalive connection just as a request is sent over it. nginx then grants one
-- extra try, but some OpenResty builds take it back. This module detects which kind of build runs:
-- the server at retry.sock closes reused connections, so a request to it either gets a second try
-- or ends with 502.
local find, sub = string.find, string.sub

local _M = {}

-- The test is repeated after this many seconds, because old workers of another nginx binary may
-- have answered during an upgrade.
local AGAIN = 60
local TIMEOUT = 5000
local REQUEST = "GET /ask HTTP/1.1\r\nHost: retry\r\n\r\n"

--- Send one request.
-- @treturn boolean|nil whether there was a second try; nil: none was needed
-- @treturn boolean there was an answer
local function try(socket)
    local line = socket:send(REQUEST) and socket:receive()
    if not line then
        return nil, false
    end
    local given
    if sub(line, 10, 12) == "502" then
        given = false
    end
    while line and line ~= "" do
        if find(line, "^Tries: .*,") then
            given = true
        end
        line = socket:receive()
    end
    return given, true
end

--- Ask over one connection, and so one worker. The first request mostly leaves it the connection
-- that fails the next one; other workers may ask it meanwhile.
-- @treturn boolean|nil whether nginx grants the try, nil: not seen
local function ask(tcp, path)
    local socket = tcp()
    socket:settimeout(TIMEOUT)
    local given, answered
    if socket:connect(path) then
        given, answered = try(socket)
        if given == nil and answered then
            given = try(socket)
        end
    end
    socket:close()
    return given
end

--- Make the detector, which balancer.lua reads.
-- @tparam table o path: of retry.sock, with "unix:"; api: ngx.balancer; tcp: ngx.socket.tcp;
--   now: monotonic seconds; exiting: ngx.worker.exiting; log: function(message)
-- @treturn table given: whether nginx grants the try; tick(): to be called each second where a
--   request may wait; balance(): the balancer phase of the pool that leads to retry.sock
function _M.new(o)
    local own = { given = true }
    local due = 0

    function own.tick()
        -- A master that stops removes the socket, and nginx would log that as critical.
        if o.exiting() or o.now() < due then
            return
        end
        local given = ask(o.tcp, o.path)
        if given == nil then
            return
        end
        if own.given and not given then
            o.log("nginx takes back the retry after a closed connection: headgate grants it")
        end
        own.given, due = given, o.now() + AGAIN
    end

    function own.balance()
        o.api.set_current_peer(o.path)
    end

    return own
end

return _M

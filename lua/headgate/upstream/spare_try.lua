--- Detects whether this nginx build retries a request by itself after a keepalive connection was dropped.
--
-- A backend may close a keepalive connection just as a request is sent over it. nginx normally grants one extra (spare) try for that. Some
-- OpenResty builds cancel that try, and balancer.lua must then ask for it.
--
-- A self-test finds out which kind of build is running. It uses an internal nginx server that listens on the Unix socket retry.sock:
--   1. The test requests /ask, and the server proxies that request to its own location /answer, over a keepalive connection.
--   2. If that keepalive connection has been used before, /answer closes it.
--   3. The proxied request then either gets the extra try, or ends with 502. The test's own connection to /ask stays open.
local find, sub = string.find, string.sub

local _M = {}

-- The test is repeated after this many seconds, because old workers of another nginx binary may
-- have answered during an upgrade.
local RETEST_SECONDS = 60
local TIMEOUT_MS = 5000
local REQUEST = "GET /ask HTTP/1.1\r\nHost: retry\r\n\r\n"

--- Read one response. The response header Tries lists nginx's tries, separated by commas.
-- @treturn boolean|nil true if nginx made a second try, false if it responded with 502, and nil if the first try succeeded
-- @treturn boolean whether a response arrived
local function read_response(socket)
    local line = socket:receive()
    if not line then
        return nil, false
    end
    local granted
    if sub(line, 10, 12) == "502" then -- the status in "HTTP/1.1 502 Bad Gateway"
        granted = false
    end
    while line and line ~= "" do
        if find(line, "^Tries: .*,") then
            granted = true
        end
        line = socket:receive()
    end
    return granted, true
end

--- Send two requests over one connection, so that the same worker handles both. Usually the first request leaves a keepalive
-- connection to /answer in that worker's pool, and the second request fails on that connection. If another worker's test uses the
-- connection in between, this test is inconclusive.
--
-- Both go in one write. An old worker closes the connection after its first response, and nginx would log a second write as an error.
-- @treturn boolean|nil whether nginx grants the extra try; nil if the test was inconclusive
local function run_test(tcp, path)
    local socket = tcp()
    socket:settimeout(TIMEOUT_MS)
    local granted, responded
    if socket:connect(path) and socket:send(REQUEST .. REQUEST) then
        granted, responded = read_response(socket)
        if granted == nil and responded then
            granted = read_response(socket)
        end
    end
    socket:close()
    return granted
end

--- @tparam table deps
--   path     the path of retry.sock, with the prefix "unix:"
--   api      ngx.balancer
--   tcp      ngx.socket.tcp
--   now      function() returns monotonic seconds
--   exiting  ngx.worker.exiting
--   log      function(message)
-- @treturn table
--   given      whether nginx grants the extra try
--   tick()     runs the test if it is due. Call it once a second from code that may yield.
--   balance()  the balancer phase of the nginx upstream that connects to retry.sock
function _M.new(deps)
    local self = { given = true } -- assume nginx's normal behavior until a test shows otherwise
    local next_test_at = 0

    function self.tick()
        -- Skip the test in an exiting worker. A stopping master removes retry.sock, and nginx would log the failed connect as critical.
        if deps.exiting() or deps.now() < next_test_at then
            return
        end
        local granted = run_test(deps.tcp, deps.path)
        if granted == nil then
            return
        end
        if self.given and not granted then
            deps.log("nginx takes back the retry after a closed connection: headgate grants it")
        end
        self.given, next_test_at = granted, deps.now() + RETEST_SECONDS
    end

    function self.balance()
        deps.api.set_current_peer(deps.path)
    end

    return self
end

return _M

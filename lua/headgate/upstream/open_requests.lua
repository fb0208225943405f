--- Once a second, looks at the requests that this worker has open at peers. This does what would
-- otherwise need a timer or a header filter in every request, at no cost for the short ones:
--
-- * A request that has no response yet makes its peer a suspect for hang_detector.lua.
-- * A response of an HTTPRoute that has no Content-Length, such as a watch, gets a longer timeout.
-- * A response that has begun ends when its client leaves, also on an upstream with limits.
local download = require "headgate.ffi.download"
local known_of = require("headgate.upstream.runtime").known_of
local proxied = require "headgate.ffi.proxied_requests"
local timer_scan = require "headgate.upstream.timer_scan"

local _M = {}

local SUSPECT_AFTER_MS = 1000
-- As long as a WebSocket may be silent (balancer.lua).
local STREAM_TIMEOUT_MS = 3600 * 1000
-- On a route with a cache, nginx may keep reading after the client has left.
local ABANDONED_TIMEOUT_MS = 60 * 1000

--- @tparam string kind see allow_long_stream in route/handover.lua
local function is_stream(request, kind)
    if kind == "unsized" and not proxied.variable(request, "upstream_http_content_length") then
        return true
    end
    local content_type = proxied.variable(request, "sent_http_content_type") or ""
    return content_type:lower():match("^[^;%s]*") == "text/event-stream"
end

--- @tparam table o handover; peers; hang_detector; sleep: ngx.sleep; limited: whether some
--   locations ignore a client that leaves (route/limited.lua)
-- @treturn table with tick() and drain()
function _M.new(o)
    local upstreams = o.handover.upstreams
    -- By request: its kind until the response is known; then, for a stream, its read deadline.
    local streams = o.handover.long_streams
    local self = {}

    local function report_silence(request, id)
        local runtime = o.peers.runtimes[id]
        local peer = runtime and known_of(runtime)[proxied.peer_address(request)]
        if peer then
            o.hang_detector:suspect(runtime, peer, function(name)
                return proxied.variable(request, name)
            end)
        end
    end

    --- nginx sets the route's own timeout again whenever data arrives, so this is repeated.
    local function extend_stream(request, place)
        if type(streams[place]) == "string" and not is_stream(request, streams[place]) then
            streams[place] = nil
        elseif proxied.client_has_left(request.connection) then
            proxied.shorten_read_timeout(request, ABANDONED_TIMEOUT_MS)
            streams[place] = nil
        elseif streams[place] ~= proxied.read_deadline(request) then
            proxied.extend_read_timeout(request, STREAM_TIMEOUT_MS)
            streams[place] = proxied.read_deadline(request)
        end
    end

    --- @treturn boolean some request is a stream, or may still become one
    local function inspect(places)
        local any_stream = false
        for _, place in ipairs(places) do
            local request = proxied.at(place)
            if proxied.has_response(request) then
                if o.limited and proxied.is_abandoned(request) then
                    download.of(request):abort()
                end
                if streams[place] then
                    extend_stream(request, place)
                end
            elseif proxied.age_ms(request) >= SUSPECT_AFTER_MS then
                report_silence(request, upstreams[place])
            end
            any_stream = any_stream or streams[place] ~= nil
        end
        return any_stream
    end

    local function list(from, limit)
        return proxied.list(upstreams, from, limit)
    end

    --- Look at all open requests. It may yield.
    self.tick = timer_scan.new(list, inspect, o.sleep)

    --- After a reload, nginx runs no more periodic timers in the old worker. This keeps ticking
    -- until that worker's last stream has ended.
    function self.drain()
        while inspect(list()) do
            o.sleep(1)
        end
    end

    return self
end

return _M

--- Once a second, scans the requests that this worker has in flight to peers (endpoints). The scan replaces a timer or a header
-- filter in every request, and so costs short requests nothing. It has four jobs:
--
-- * If a request has no response yet, report its peer to hang_detector.lua, and let stranded.lua move it off a silent node.
-- * If a recent request has its response headers, report that its route works.
-- * If the response of an HTTPRoute is a stream, such as server-sent events, extend its read timeout.
-- * If the client has left and the peer has begun to respond, abort the response. nginx normally does that by itself. But for an upstream
--   with a concurrency limit, nginx is told to ignore a client that leaves, because the peer is still busy with that request.
local download = require "headgate.ffi.download"
local peers_by_address = require("headgate.upstream.runtime").peers_by_address
local proxied = require "headgate.ffi.proxied_requests"
local timer_scan = require "headgate.upstream.timer_scan"

local _M = {}

local SUSPECT_AFTER_MS = 1000
-- An older stream does not show that its pod still takes new requests. This leaves a pod two seconds for its headers.
local RECENT_MS = 3000
local FIRST_ERROR_STATUS = 400
local MIN_RETRANSMIT_MS = 200 -- TCP_RTO_MIN; a younger request cannot be stalled
-- While a request is stalled, these extra scans fill the second, so that it moves soon after its peer is removed.
local EXTRA_SCANS, EXTRA_SCAN_PAUSE_SECONDS = 2, 0.33
-- The idle timeout of a stream. It equals the idle timeout of a WebSocket (route_policy.lua).
local STREAM_TIMEOUT_MS = 3600 * 1000
-- The read timeout of a stream whose client has left. On a route with a cache, nginx may keep reading such a stream, and must not wait an
-- hour for more data.
local ABANDONED_TIMEOUT_MS = 60 * 1000

--- @tparam string stream_rule "events" if only server-sent events count, or "unsized" if every response without a Content-Length counts too
local function is_stream(request, stream_rule)
    if stream_rule == "unsized" and not proxied.variable(request, "upstream_http_content_length") then
        return true
    end
    local content_type = proxied.variable(request, "sent_http_content_type") or ""
    local media_type = content_type:lower():match("^[^;%s]*")
    return media_type == "text/event-stream"
end

function _M.new(deps)
    -- The next two tables are indexed by request_key, which is the memory address of a request.
    local upstream_id_by_request = deps.handover.upstreams
    -- `streams` has an entry for each request of an HTTPRoute whose read timeout may be extended. The entry changes over time:
    --   1. The router sets it to the string "events" or "unsized", which is the stream_rule for is_stream().
    --   2. Once the response has arrived, extend_stream() deletes the entry if the response is no stream.
    --   3. For a stream, extend_stream() stores a number instead: the read deadline that it has last set.
    -- Any request gets the entry ABANDONED when its response is aborted here. To the log phase, that reset looks like a crash of the peer.
    local streams = deps.handover.long_streams
    local any_stalled = false -- in the latest scan
    local self = {
        on_answer = nil, -- function(label); set by the telemetry, which is built later
    }

    local function report_answer(request, request_key)
        local label = deps.handover.labels[request_key]
        if label and (tonumber(proxied.variable(request, "status")) or FIRST_ERROR_STATUS) < FIRST_ERROR_STATUS then
            self.on_answer(label)
        end
    end

    local function report_suspect(request, upstream_id)
        local runtime = deps.peers.runtimes[upstream_id]
        local peer = runtime and peers_by_address(runtime)[proxied.peer_address(request)]
        if peer then
            deps.hang_detector:suspect(runtime, peer, function(name)
                return proxied.variable(request, name)
            end)
        end
    end

    --- The extension is repeated, because nginx restores the route's timeout whenever data arrives.
    local function extend_stream(request, request_key)
        local is_first_look = type(streams[request_key]) == "string"
        if is_first_look and not is_stream(request, streams[request_key]) then
            streams[request_key] = nil
        elseif proxied.client_has_left(request.connection) then
            proxied.shorten_read_timeout(request, ABANDONED_TIMEOUT_MS)
            streams[request_key] = nil
        elseif streams[request_key] ~= proxied.read_deadline(request) then
            -- The deadline is not the one that was set here: either the stream is new, or nginx has reset the timeout.
            proxied.extend_read_timeout(request, STREAM_TIMEOUT_MS)
            streams[request_key] = proxied.read_deadline(request)
        end
    end

    --- Return true if any of the requests is a stream, or may still become one.
    local function inspect(request_keys)
        local any_stream = false
        for _, request_key in ipairs(request_keys) do
            local request = proxied.request_at(request_key)
            if proxied.has_response(request) then
                if self.on_answer and proxied.age_ms(request) < RECENT_MS then
                    report_answer(request, request_key)
                end
                if deps.limited and proxied.is_abandoned(request) then
                    download.of(request):abort()
                    streams[request_key] = deps.handover.ABANDONED
                elseif streams[request_key] then
                    extend_stream(request, request_key)
                end
            else
                local upstream_id, age_ms = upstream_id_by_request[request_key], proxied.age_ms(request)
                if age_ms >= SUSPECT_AFTER_MS then
                    report_suspect(request, upstream_id)
                end
                if age_ms >= MIN_RETRANSMIT_MS and deps.stranded.move_request(request_key, upstream_id) then
                    any_stalled = true
                end
            end
            any_stream = any_stream or streams[request_key] ~= nil
        end
        return any_stream
    end

    -- With arguments, return one batch of about `limit` keys that starts at the position `from`, and also the position of the next batch.
    local function list_open_requests(from, limit)
        return proxied.list_waiting(upstream_id_by_request, from, limit)
    end

    local scan = timer_scan.new(list_open_requests, inspect, deps.sleep)

    function self.tick()
        any_stalled = false
        scan()
        deps.stranded.move_calls()
    end

    --- Call this after tick(). It may sleep for most of a second.
    function self.follow_stalled()
        for _ = 1, EXTRA_SCANS do
            if not any_stalled then
                return
            end
            deps.sleep(EXTRA_SCAN_PAUSE_SECONDS)
            self.tick()
        end
    end

    --- Such a request needs the scan if its client leaves, and one that waits in a queue may still become a stream.
    local function has_limited_requests()
        for _, runtime in pairs(deps.peers.runtimes) do
            if runtime.has_concurrency_limit and not runtime:idle() then
                return true
            end
        end
        return false
    end

    --- After a reload, nginx runs no more periodic timers in the old worker. drain() replaces them: it inspects the open requests once a
    -- second, until that worker's last stream, stalled request or request with a concurrency limit has ended.
    function self.drain()
        while inspect(list_open_requests()) or any_stalled or has_limited_requests() do
            any_stalled = false
            deps.sleep(1)
        end
    end

    return self
end

return _M

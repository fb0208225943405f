--- The HTTP client for requests that the proxy itself sends to an upstream, for example to an authentication server.
-- It speaks HTTP/1.1 over a cosocket, so the worker serves other requests while it waits. It never resolves a name. It connects only to
-- peers (endpoints) that the daemon has sent, and the daemon has already checked those against its list of forbidden addresses.
local buffer = require "string.buffer"
local has_login = require("headgate.upstream.call_head").has_login
local http_body = require "headgate.upstream.client_body"
local is_idempotent = require("headgate.http.methods").is_idempotent
local pick = require("headgate.upstream.selection").pick
local SHORT_STRING_BYTES = require("headgate.upstream.call_head").MAX_PIECE_BYTES
local response_head = require "headgate.upstream.answer_head"

local find, format, lower, match = string.find, string.format, string.lower, string.match
local concat, max = table.concat, math.max

local _M = {}

local CONNECT_MS = 5000
local MAX_TRIES = 3
local MAX_HEAD_BYTES = 64 * 1024
-- An unwanted response body is read only so that the connection can be reused. Beyond these limits, the connection is closed instead.
local MAX_DISCARD_BYTES, MAX_DISCARD_SECONDS = 16 * 1024, 0.05
local BODY_CHUNK_BYTES = 16 * 1024
-- The first 2048 bytes of a response head are read in short chunks of SHORT_STRING_BYTES. The reason is that each read creates a Lua
-- string, which LuaJIT enters into a hash table. LuaJIT hashes only a few bytes of a longer string, so similar heads would collide there.
local SMALL_CHUNKS_UP_TO = 2048
-- Requests with these methods always get a Content-Length, even without a body.
local NEEDS_LENGTH = { PATCH = true, POST = true, PUT = true }
local MAX_SPARE_BUFFERS, MAX_SPARE_BUFFER_BYTES = 128, 4096

-- Reusing the buffers of response heads saves an allocation for each request.
local spare_buffers = {}

-- A "call" is the state of one request. The functions pass it around as a table, because LuaJIT cannot compile code that creates closures.
--   request         see _M.new()
--   now, deadline   the clock, and the time by which the response must have arrived
--   socket          the connection of the current try
--   socket_timeout  the timeout that update_timeout() last set on that socket, in seconds; false if it has set none
--   failed_tries    how many tries have failed
-- The call also serves as the context for the balancer's pick(), which uses two more fields:
--   tried           the set of addresses that have failed, and must be avoided
--   any             set by pick() itself; true while it also considers peers that were ejected (taken out of service) after failures

local function update_timeout(call)
    local seconds_left = call.deadline - call.now()
    if seconds_left ~= call.socket_timeout then -- nginx caches the clock, so the value is often unchanged
        call.socket_timeout = seconds_left
        call.socket:settimeout(max(1, seconds_left * 1000))
    end
    return seconds_left > 0
end

--- @tparam userdata input an empty string.buffer. Afterwards it holds the bytes that were read beyond the head.
local function read_head(call, input)
    local bytes_read, bytes_searched = 0, 0
    local is_first_response = true
    while true do
        local has_unsearched_bytes = #input > bytes_searched
        local head_bytes = has_unsearched_bytes and response_head.length(input, bytes_searched)
        if head_bytes then
            local response = response_head.parse(input, head_bytes, call.request.wanted)
            -- The status 101 switches protocols, which this client never asks for.
            if not response or response.status == 101 then
                return nil, "the answer is not valid HTTP"
            end
            input:skip(head_bytes)
            if response.status >= 200 then
                -- If a 1xx came first, do not reuse the connection. The server may be an nginx that proxies the request. Such an nginx
                -- treats everything after the 1xx as an endless response body, and would never read our next request.
                response.persistent = response.persistent and is_first_response
                return response
            end
            bytes_searched = 0
            is_first_response = false
        elseif bytes_read >= MAX_HEAD_BYTES then
            return nil, "the headers of the answer are larger than 64 KiB"
        elseif not update_timeout(call) then
            return nil, "timeout"
        else
            local max_bytes = bytes_read < SMALL_CHUNKS_UP_TO and SHORT_STRING_BYTES or MAX_HEAD_BYTES - bytes_read
            local chunk, err = call.socket:receiveany(max_bytes)
            if not chunk then
                return nil, err
            end
            bytes_read = bytes_read + #chunk
            bytes_searched = #input
            input:put(chunk)
        end
    end
end

local function allows_keepalive(response)
    local connection_values = response.headers.connection
    if not response.persistent then
        return false
    end
    local asks_to_close = connection_values and find(lower(concat(connection_values)), "close", 1, true)
    return not asks_to_close
end

local function read_body(call, response, body_start)
    local function receive_chunk()
        if update_timeout(call) then
            return call.socket:receiveany(BODY_CHUNK_BYTES)
        end
    end
    return http_body.read(response, body_start, receive_chunk, call.request.max_response_bytes, call.request.sink)
end

--- @tparam userdata input holds the start of the body, which has arrived together with the head
-- @treturn boolean true if exactly the whole response has been read, so that the connection can be reused. Stray bytes that are still
-- unread need no test here, because setkeepalive() rejects such a socket.
local function read_or_discard_body(call, response, input)
    local chunked = response.headers["transfer-encoding"]
    local bytes_read = #input
    if call.request.method == "HEAD" or response.status == 204 or response.status == 304 then
        return bytes_read == 0 and not chunked
    end
    if call.request.max_response_bytes then
        return read_body(call, response, input:get())
    end
    -- Reading an unwanted body just to reuse the connection is worthwhile only if its length is known and small.
    local content_length = not chunked and response_head.content_length(response)
    if not content_length then
        return false
    elseif content_length == bytes_read then
        return true
    elseif content_length < bytes_read or content_length > MAX_DISCARD_BYTES then
        return false
    end
    call.deadline = call.now() + MAX_DISCARD_SECONDS
    while bytes_read < content_length do
        local chunk = update_timeout(call) and call.socket:receiveany(BODY_CHUNK_BYTES)
        if not chunk then
            return false
        end
        bytes_read = bytes_read + #chunk
    end
    return bytes_read == content_length
end

--- A connection that carries a Windows login is neither taken from a pool nor put into one.
local function keepalive_of(request)
    return not has_login(request.head) and request.keepalive
end

local function end_of_head(request)
    local ending = keepalive_of(request) and "\r\n" or "Connection: close\r\n\r\n"
    local length = request.length -- only given for a streamed body
    if not length and request.body then
        length = #request.body
    end
    if length or NEEDS_LENGTH[request.method] then
        ending = format("Content-Length: %d\r\n%s", length or 0, ending)
    end
    return ending
end

local function send(call, data)
    if not update_timeout(call) then
        return nil, "timeout"
    end
    local ok, err = call.socket:send(data)
    return ok, err
end

local function write_request(call)
    local request = call.request
    local body, pieces = request.body, request.head
    local is_streamed = type(body) == "function"
    -- Appending to the head's list is cheaper: sending a nested table would cost 25 % more.
    local n = #pieces
    pieces[n + 1] = end_of_head(request)
    if body and not is_streamed then
        pieces[n + 2] = body
    end
    local ok, err = send(call, pieces)
    pieces[n + 1], pieces[n + 2] = nil, nil -- the request may be sent again
    if ok and is_streamed then
        for piece in body do
            ok, err = send(call, piece)
            if not ok then
                break
            end
        end
    end
    return ok, err
end

local function exchange(call, reuse_count)
    local socket, request = call.socket, call.request
    local keepalive = keepalive_of(request)
    local ok, err = true, nil
    if request.tls and reuse_count == 0 then
        -- Like nginx's proxy_pass, this does not verify the certificate. The pattern requires a letter, so it gives nil for an IP address,
        -- which is not allowed as SNI.
        local server_name = match(request.host, "^[%d.-]*%a[%w.-]*")
        local reuse_session, verify_certificate = false, false
        ok, err = socket:sslhandshake(reuse_session, server_name, verify_certificate)
    end
    if ok then
        ok, err = write_request(call)
    end
    if not ok then
        socket:close()
        return nil, err
    end
    local input = table.remove(spare_buffers) or buffer.new()
    local response, reason = read_head(call, input)
    local pooled = false
    if response then
        local reusable = keepalive and reuse_count + 1 < keepalive.requests and allows_keepalive(response)
        if reusable or request.max_response_bytes then
            local fully_read = read_or_discard_body(call, response, input)
            if reusable and fully_read then
                pooled = socket:setkeepalive(keepalive.seconds * 1000, keepalive.size)
            end
        end
    end
    if not pooled then
        socket:close()
    end
    -- The second result of reserve(0) is the buffer's capacity.
    local _, capacity = input:reset():reserve(0)
    if #spare_buffers < MAX_SPARE_BUFFERS and capacity <= MAX_SPARE_BUFFER_BYTES then
        spare_buffers[#spare_buffers + 1] = input
    end
    return response, reason
end

local function new_socket(deps, call)
    local socket = deps.tcp()
    socket:settimeout(CONNECT_MS)
    call.socket, call.socket_timeout = socket, false
    return socket
end

local connect_options_by_peer = setmetatable({}, { __mode = "k" })

--- Requests share a pool only if address, pool size and TLS server name are equal.
-- @treturn table
--   address, port       where to connect
--   pool                the name of the connection pool. The caller passes the whole table to socket:connect, which reads only this field.
--   max_idle, tls_host  the values from which `pool` was built, to recognize a cached table that does not fit the request
local function connect_options(peer, request)
    local keepalive = keepalive_of(request)
    local max_idle = keepalive and keepalive.size or 0
    local tls_host = request.tls and request.host or ""
    local options = connect_options_by_peer[peer]
    if not options or options.max_idle ~= max_idle or options.tls_host ~= tls_host then
        local address, port = match(peer.address, "^(.*):(%d+)$")
        options = {
            address = address, port = tonumber(port), max_idle = max_idle, tls_host = tls_host,
            pool = peer.address .. " " .. max_idle .. " " .. tls_host,
        }
        connect_options_by_peer[peer] = options
    end
    return options
end

-- The peer may already have received the request.
local function may_repeat(request, reason)
    return reason ~= "timeout" and (request.repeatable or (not request.body and is_idempotent(request.method)))
end

--- Send the request to an internal nginx server (calls.lua), which picks a peer and proxies the request to it. This detour is for what a
-- cosocket cannot do: HTTP/2, and TLS with a custom CA.
--
-- Each upstream has its own connection pool, so that stray bytes from one upstream cannot be mistaken for another upstream's response. The
-- loop repeats only after a pooled connection has failed. Each failure closes one such connection, so the loop ends.
local function send_through_nginx(deps, call, upstream_id)
    local internal_server_address = deps.socket
    while true do
        local socket = new_socket(deps, call)
        local ok, err = socket:connect(internal_server_address, { pool = "through " .. upstream_id })
        if not ok then
            return nil, err
        end
        local reuse_count = socket:getreusedtimes()
        local response, reason = exchange(call, reuse_count)
        -- Try again only if a reused connection has failed, because nginx may just have closed it.
        if response or reuse_count == 0 or not may_repeat(call.request, reason) then
            return response, reason
        end
    end
end

-- The keys are weak, because nginx ends a call without notice if its client leaves.
local peer_by_open_call = setmetatable({}, { __mode = "k" })

--- List the sockets of the open calls that a connection error would send to another peer.
-- @tparam function is_wanted function(upstream_id, address) selects the peers
function _M.repeatable_sockets(is_wanted)
    local sockets = {}
    for call, peer in pairs(peer_by_open_call) do
        if may_repeat(call.request) and call.failed_tries + 1 < MAX_TRIES and is_wanted(call.upstream_id, peer.address) then
            sockets[#sockets + 1] = call.socket
        end
    end
    return sockets
end

--- @return the response; or nil, an error, and whether another try may follow
local function try_one_peer(deps, call, upstream)
    local runtime = upstream.runtime
    runtime:sync_health()
    local peer = pick(upstream, call)
    if not peer then
        return nil, nil, false
    end
    local socket = new_socket(deps, call)
    local options = connect_options(peer, call.request)
    peer_by_open_call[call] = peer
    local connected, reason = socket:connect(options.address, options.port, options)
    local reuse_count = connected and socket:getreusedtimes() or 0
    local response
    if connected then
        response, reason = exchange(call, reuse_count)
    else
        -- Only a failed connect counts against the peer's health. Other errors may be caused by the request.
        runtime:unreachable(peer)
    end
    peer_by_open_call[call] = nil
    if response then
        runtime:answered(peer)
        return response
    end
    -- Use up a try, and avoid a peer that is still listed, only if the connection was new. A reused connection may have failed merely
    -- because the peer closed it while it was idle.
    if reuse_count == 0 then
        call.failed_tries = call.failed_tries + 1
    end
    if reuse_count == 0 or peer.gone then
        call.tried = call.tried or {}
        call.tried[peer.address] = true
    end
    -- Without a connection nothing was sent, so any request can be repeated.
    local repeatable = not connected or may_repeat(call.request, reason)
    local may_retry = repeatable and call.failed_tries < MAX_TRIES and call.now() < call.deadline
    return nil, peer.address .. ": " .. reason, may_retry
end

--- The client tries up to three peers for each request.
-- @tparam table deps
--   tcp     ngx.socket.tcp
--   now     function() returns seconds
--   socket  the address of the internal nginx server (config.calls_socket)
-- @treturn function function(upstream, request) returns {status, headers = {[lower-case name] = {values}}}, or nil and an error.
--
-- A request must have these fields:
--   method, host
--   head        the request line and the headers, as a list of strings (call_head.lua)
--   timeout     seconds for the whole exchange. Each connect may take 5 s.
-- These fields are optional:
--   tls         true to use TLS
--   keepalive   enables reuse of connections. Its fields are size (idle connections in the pool), requests (per connection) and
--               seconds (the idle timeout).
--   wanted      the set of response headers to keep; nil keeps all
--   body        a string, or a function that returns chunks and then nil
--   length      the size of a body that is a function
--   repeatable  true if the request may be sent again, whatever its method and its body
--   max_response_bytes  read up to this many bytes of the response body into response.body
--   sink        together with max_response_bytes: a function that receives the body in pieces instead; see client_body.lua
--   through     if set, the internal nginx server proxies the request, as is needed for HTTP/2 and for verified TLS
function _M.new(deps)
    return function(upstream, request)
        local call = {
            request = request, now = deps.now, deadline = deps.now() + request.timeout, failed_tries = 0,
            socket = false, socket_timeout = false, any = false, upstream_id = upstream.runtime.id,
        }
        if request.through then
            return send_through_nginx(deps, call, upstream.runtime.id)
        end
        local response, err, may_retry = try_one_peer(deps, call, upstream)
        while may_retry do
            local retry_err
            response, retry_err, may_retry = try_one_peer(deps, call, upstream)
            err = retry_err or err
        end
        if response then
            return response, nil
        end
        return nil, err or "it has no endpoints"
    end
end

return _M

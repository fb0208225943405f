--- Sends a request of the proxy's own to a peer of an upstream, and reads the head of the answer.
-- It speaks HTTP/1.1 over a cosocket, so the worker serves others while it waits. It connects only
-- to pushed peers, which have passed the deny-list, and never resolves a name.
local encode = require("headgate.http.text").encode
local http_body = require "headgate.upstream.client_body"
local pick = require("headgate.upstream.balancer").pick

local find, format = string.find, string.format
local lower, match, sub = string.lower, string.match, string.sub
local concat, max = table.concat, math.max

local _M = {}

local CONNECT_MS = 5000
local TRIES = 3
local MAX_HEAD = 64 * 1024
-- A body is read only to keep the connection. One that is longer or slower is not worth it.
local MAX_BODY, BODY_MS = 16 * 1024, 50
local NONE = {}
-- What describes the client's connection or body (RFC 9110 section 7.6.1).
local NOT_PASSED = {
    connection = true, ["content-length"] = true, expect = true, host = true,
    ["keep-alive"] = true, proxy = true, ["proxy-connection"] = true, te = true, trailer = true,
    ["transfer-encoding"] = true, upgrade = true,
}
_M.NOT_PASSED = NOT_PASSED
local NEEDS_LENGTH = { PATCH = true, POST = true, PUT = true }

--- Write a header. No value can begin another line.
-- @tparam string name
-- @tparam string value
-- @treturn string
function _M.line(name, value)
    if find(value, "\n", 1, true) or find(value, "\r", 1, true) or find(value, "\0", 1, true) then
        value = encode(value, "[%z\r\n]")
    end
    return name .. ": " .. value
end

--- The headers of a client that may be passed on.
-- @tparam table headers of ngx.req.get_headers(0, true)
-- @tparam table|nil dropped set of further names to leave out, in lower case
-- @treturn table lines
function _M.passed_on(headers, dropped)
    local lines = {}
    for name, values in pairs(headers) do
        local key = lower(name)
        if not NOT_PASSED[key] and not (dropped and dropped[key]) then
            for _, value in ipairs(type(values) == "table" and values or { values }) do
                lines[#lines + 1] = _M.line(name, value)
            end
        end
    end
    return lines
end

local function head_of(request)
    local target = encode(request.target, "[%c #]")
    local lines = {
        request.method .. (sub(target, 1, 1) == "/" and " " or " /") .. target .. " HTTP/1.1",
        _M.line("Host", request.host),
    }
    for i, line in ipairs(request.headers or NONE) do
        lines[i + 2] = line
    end
    local length = request.length or request.body and #request.body
    if length or NEEDS_LENGTH[request.method] then
        lines[#lines + 1] = format("Content-Length: %d", length or 0)
    end
    lines[#lines + 1] = request.keepalive and "\r\n" or "Connection: close\r\n\r\n"
    return concat(lines, "\r\n")
end

--- @tparam string head status line and headers, each with its CRLF
-- @treturn table|nil nil if it is not valid HTTP/1
local function parse(head)
    local minor, status, at = match(head, "^HTTP/1%.([01]) (%d%d%d)%f[ \r][^\r\n]*\r\n()")
    if not status then
        return nil
    end
    local headers = {}
    while at <= #head do
        local name, value
        name, value, at = match(head, "^([^%c :]+):([^%z\r\n]*)\r\n()", at)
        if not name then
            return nil
        end
        name = lower(name)
        local values = headers[name] or {}
        headers[name] = values
        values[#values + 1] = sub(value, find(value, "[^ \t]") or #value + 1)
    end
    return { status = tonumber(status), headers = headers, persistent = minor == "1" }
end

--- Read up to the end of the final head.
-- @tparam function wait sets the time-out for the next operation
-- @treturn[1] table the answer
-- @treturn[1] string what was read of the body with it
-- @treturn[2] nil
-- @treturn[2] string error
local function read_head(socket, wait)
    local text, from, searched = "", 1, 1
    while true do
        local stop = find(text, "\r\n\r\n", searched, true)
        if stop then
            local answer = parse(sub(text, from, stop + 1))
            if not answer or answer.status == 101 then
                return nil, "the answer is not valid HTTP"
            end
            if answer.status >= 200 then
                -- nginx passes on what follows a 1xx as an endless body, and reads no next request.
                answer.persistent = answer.persistent and from == 1
                return answer, sub(text, stop + 4)
            end
            from, searched = stop + 4, stop + 4
        elseif #text >= MAX_HEAD then
            return nil, "the headers of the answer are larger than 64 KiB"
        elseif not wait(socket) then
            return nil, "timeout"
        else
            local more, err = socket:receiveany(MAX_HEAD - #text)
            if not more then
                return nil, err
            end
            text, searched = text .. more, max(from, #text - 3)
        end
    end
end

local function persistent(answer)
    return answer.persistent
        and not find(lower(concat(answer.headers.connection or NONE)), "close", 1, true)
end

--- Read the rest of the body.
-- @treturn boolean the answer has ended, and nothing follows it
local function drain(socket, request, answer, begun, wait)
    local headers, read = answer.headers, #begun
    if request.method == "HEAD" or answer.status == 204 or answer.status == 304 then
        return read == 0 and not headers["transfer-encoding"]
    end
    if request.max_answer then
        return http_body.read(answer, begun, function()
            if wait(socket) then
                return socket:receiveany(MAX_BODY)
            end
        end, request.max_answer)
    end
    if headers["transfer-encoding"] then
        return false
    end
    local length = tonumber(match(concat(headers["content-length"] or NONE, ","), "^%d+$") or "")
    if not length or length < read or length > MAX_BODY then
        return false
    end
    socket:settimeout(BODY_MS)
    return length == read or #(socket:receiveany(MAX_BODY) or "") == length - read
end

local function write(socket, request, wait)
    local body = request.body
    local streams = type(body) == "function"
    local data = { head_of(request), not streams and body or nil }
    while data do
        if not wait(socket) then
            return nil, "timeout"
        end
        local ok, err = socket:send(data)
        if not ok then
            return nil, err
        end
        data = streams and body()
    end
    return true
end

local function exchange(socket, request, wait)
    local used, keep = socket:getreusedtimes(), request.keepalive
    local ok, err = true, nil
    if request.tls and used == 0 then
        -- Like nginx's proxy_pass, it does not verify the peer. An address is not a server name.
        ok, err = socket:sslhandshake(false, match(request.host, "^[%d.-]*%a[%w.-]*"), false)
    end
    if ok then
        ok, err = write(socket, request, wait)
    end
    if not ok then
        socket:close()
        return nil, err
    end
    local answer, read = read_head(socket, wait)
    local reusable = answer and keep and used + 1 < keep.requests and persistent(answer)
    local ended = answer and (reusable or request.max_answer)
        and drain(socket, request, answer, read, wait)
    if not (reusable and ended and socket:setkeepalive(keep.seconds * 1000, keep.size)) then
        socket:close()
    end
    return answer, not answer and read or nil
end

--- Connections are shared only by requests that would have opened the same one.
local function pool_of(peer, request)
    local keep = request.keepalive
    return peer.address .. " " .. (keep and keep.size or 0) .. " "
        .. (request.tls and request.host or "")
end

local function may_repeat(request, why)
    return why ~= "timeout" and (request.repeatable or not request.body)
end

--- Leave the choice of the peer to a server of this nginx. Upstreams share no connection to it, so
-- that stray bytes of one cannot pass for the answer of another.
local function through(o, id, request, wait)
    while true do
        local socket = o.tcp()
        socket:settimeout(CONNECT_MS)
        local ok, err = socket:connect(o.socket, { pool = "through " .. id })
        if not ok then
            return nil, err
        end
        local kept = socket:getreusedtimes() > 0
        local answer, why = exchange(socket, request, wait)
        if answer or not kept or not may_repeat(request, why) then
            return answer, why
        end
    end
end

--- Make the client.
-- @tparam table o tcp: ngx.socket.tcp; now: function() seconds; socket: config.calls_socket
-- @treturn function function(upstream, request) gives {status, headers = {[lower name] = {value}}},
--   or nil and an error. request has method, target, host, timeout (seconds for the whole exchange;
--   each connect may take 5 s), and optionally headers (lines), tls, keepalive {size, requests,
--   seconds} and body: a string, or a function that gives pieces and then nil, with length.
--   Up to three peers are tried. A request with a body is sent twice only if it is repeatable.
--   With max_answer (bytes), the answer has its body (client_body.lua). through: see calls.lua.
function _M.new(o)
    return function(upstream, request)
        local deadline, ctx, runtime = o.now() + request.timeout, { tried = {} }, upstream.runtime
        local function wait(socket)
            local left = deadline - o.now()
            socket:settimeout(max(1, left * 1000))
            return left > 0
        end
        if request.through then
            return through(o, runtime.id, request, wait)
        end
        local tries, err = 0, "it has no endpoints"
        while tries < TRIES and o.now() < deadline do
            runtime:look()
            local peer = pick(upstream, ctx)
            if not peer then
                break
            end
            local socket, answer, kept = o.tcp(), nil, false
            local address, port = match(peer.address, "^(.*):(%d+)$")
            socket:settimeout(CONNECT_MS)
            local ok, why = socket:connect(address, tonumber(port), {
                pool = pool_of(peer, request),
            })
            if ok then
                kept = socket:getreusedtimes() > 0
                answer, why = exchange(socket, request, wait)
            else
                -- Nothing else counts against a peer: the fault may lie in the request.
                runtime:unreachable(peer)
            end
            if answer then
                runtime:answered(peer)
                return answer
            end
            err = peer.address .. ": " .. why
            if ok and not may_repeat(request, why) then
                break
            end
            -- The peer may have closed a kept connection just now, which is not a failed try.
            if not kept then
                tries, ctx.tried[peer.address] = tries + 1, true
            end
        end
        return nil, err
    end
end

return _M

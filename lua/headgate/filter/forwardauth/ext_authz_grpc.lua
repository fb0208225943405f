--- A client for Envoy's external authorization protocol over gRPC (envoy.service.auth.v3.Authorization). ext_authz.lua calls it.
--
-- Messages are encoded without a schema. field(n, value) encodes field number n. read(bytes) returns two tables by field number: the
-- last value, and the list of all values. The comments give the field names from Envoy's .proto files, each followed by its number.
-- A nested message is a field whose value is encoded bytes. field() omits a value that is nil or false, and read(nil) returns empty tables.
local joined = require("headgate.pdk.headers").joined
local protobuf = require "headgate.filter.forwardauth.protobuf"

local field, read = protobuf.field, protobuf.read
local char, concat, floor = string.char, table.concat, math.floor

local _M = {}

local EMPTY = {}
local METHOD = "/envoy.service.auth.v3.Authorization/Check"

-- The field numbers of the two largest messages: AttributeContext.HttpRequest and OkHttpResponse.
local HTTP_REQUEST = { id = 1, method = 2, headers = 3, path = 4, host = 5, scheme = 6, size = 9, protocol = 10, body = 11, raw_body = 12 }
local OK_RESPONSE = {
    headers = 2, headers_to_remove = 5, response_headers_to_add = 6, query_parameters_to_set = 7, query_parameters_to_remove = 8,
}

-- Add gRPC's message prefix: a zero byte for "uncompressed", and the length as four big-endian bytes.
local function frame(message)
    local n = #message
    return char(0, floor(n / 2 ^ 24), floor(n / 2 ^ 16) % 256, floor(n / 256) % 256, n % 256)
        .. message
end

-- The regex option "u" makes PCRE fail on invalid UTF-8.
local function is_utf8(text)
    return not text:find("[\128-\255]") or ngx.re.find(text, "^", "ou") ~= nil
end

--- Encode an AttributeContext.Peer. Its address (1) contains a socket_address (1), which has address (2) and port_value (3).
local function encode_peer(address, port)
    local socket_address = field(2, address) .. field(3, tonumber(port or ""))
    return field(1, field(1, socket_address))
end

--- Encode an AttributeContext.HttpRequest for the request `r`. `original` has the client's method, target, headers and body.
local function encode_http_request(r, original)
    local get = r.get
    -- Servers reject strings that are not valid UTF-8. Like Envoy, replace the bytes by "!".
    local function text_field(number, value)
        if not is_utf8(value) then
            value = value:gsub("[\128-\255]", "!")
        end
        return field(number, value)
    end
    local headers, body = original.headers, original.body
    local host = headers.host or ""
    -- Like Envoy, send the HTTP/2 pseudo-headers instead of Host.
    headers.host = nil
    headers[":authority"] = host
    headers[":scheme"] = r:scheme()
    headers[":method"] = original.method
    headers[":path"] = original.target
    local parts = {
        text_field(HTTP_REQUEST.id, get("headgate_request_id")),
        field(HTTP_REQUEST.method, original.method),
        text_field(HTTP_REQUEST.path, original.target),
        text_field(HTTP_REQUEST.host, host),
        field(HTTP_REQUEST.scheme, r:scheme()),
        field(HTTP_REQUEST.size, r.body_length()),
        field(HTTP_REQUEST.protocol, (get("server_protocol"):gsub("([23])%.0", "%1"))), -- "HTTP/2.0" becomes "HTTP/2"
        field(HTTP_REQUEST.body, body and is_utf8(body) and body), -- omitted unless the body is valid UTF-8
        field(HTTP_REQUEST.raw_body, body),
    }
    -- Each map entry has key (1) and value (2).
    for name, values in pairs(headers) do
        parts[#parts + 1] = field(HTTP_REQUEST.headers, text_field(1, name) .. text_field(2, joined(name, values)))
    end
    return concat(parts)
end

-- Build the CheckRequest for the client's request, whose method, target, headers and body are in `original`. Its attributes (1) have
-- source (1), destination (2) and request (4). `check` holds the filter's settings, in which check.to is the authorization server.
function _M.request(check, r, original)
    local get = r.get -- reads an nginx variable
    local began = ngx.req.start_time()
    local milliseconds = floor(began % 1 * 1000)
    -- A Timestamp has seconds (1) and nanos (2). The Request message has time (1) and http (2).
    local time = field(1, floor(began)) .. field(2, milliseconds * 1e6)
    local attributes = field(1, encode_peer(get("remote_addr"), get("remote_port")))
        .. field(2, encode_peer(get("server_addr"), get("server_port")))
        .. field(4, field(1, time) .. field(2, encode_http_request(r, original)))
    local namespace, service = check.to.upstream:match("^([^/]*)/([^/]*)") -- the server's ID is "namespace/service/port"
    return {
        method = "POST", target = METHOD, body = frame(field(1, attributes)),
        headers = {
            host = service .. "." .. namespace .. ".svc", ["content-type"] = "application/grpc",
        },
    }
end

--- Convert HeaderValueOptions into header edits of the form { action, name, value }. An option has header (1) and append (2). A header
-- has key (1), value (2) and raw_value (3).
local function edits_of(options)
    local edits = {}
    for i, text in ipairs(options or EMPTY) do
        local option = read(text)
        local header = read(option[1])
        local name = header[1]
        local value = header[2] or header[3] or ""
        local append = read(option[2])[1] == 1 -- a BoolValue, whose field 1 holds the value
        -- Cookies are always added, so that they replace no other cookie.
        local adds = append or name:lower() == "set-cookie"
        edits[i] = { adds and "add" or "set", name, value }
    end
    return edits
end

--- Decode an OkHttpResponse into the edits for the request's headers, the response's headers and the query.
local function decode_ok_response(text)
    local _, lists = read(text)
    local result = {
        admitted = true,
        request = edits_of(lists[OK_RESPONSE.headers]),
        response = edits_of(lists[OK_RESPONSE.response_headers_to_add]),
    }
    for _, name in ipairs(lists[OK_RESPONSE.headers_to_remove] or EMPTY) do
        table.insert(result.request, { "remove", name, "" })
    end
    -- result.query maps a parameter's name to its new value, or to false to remove it. A QueryParameter has key (1) and value (2).
    local parameters_to_set = lists[OK_RESPONSE.query_parameters_to_set]
    local parameters_to_remove = lists[OK_RESPONSE.query_parameters_to_remove]
    if parameters_to_set or parameters_to_remove then
        result.query = {}
    end
    for _, pair in ipairs(parameters_to_set or EMPTY) do
        local parameter = read(pair)
        result.query[parameter[1]] = parameter[2] or ""
    end
    for _, name in ipairs(parameters_to_remove or EMPTY) do
        result.query[name] = false
    end
    return result
end

-- Decode a CheckResponse: status (1), denied_response (2) and ok_response (3). A DeniedHttpResponse has status (1), headers (2) and
-- body (3).
function _M.result(_, reply)
    -- grpc-status is a trailer, or a header if the response has no body.
    local code = (reply.trailers or EMPTY)["grpc-status"]
        or (reply.headers["grpc-status"] or EMPTY)[1]
    -- Strip the 5-byte prefix. Framing the message again must give the same bytes, which proves that the body is exactly one complete,
    -- uncompressed message.
    local message = reply.body and reply.body:sub(6)
    local call_succeeded = reply.status == 200 and code == "0"
    if not call_succeeded or not message or frame(message) ~= reply.body then
        error("no CheckResponse: HTTP " .. reply.status .. ", grpc-status " .. (code or "none"), 0)
    end
    local response = read(message)
    local denied_response, ok_response = response[2], response[3]
    local result_code = read(response[1])[1] or 0 -- the code (1) of the status; 0 means OK, and may be omitted
    if result_code == 0 and not denied_response then
        return decode_ok_response(ok_response)
    end
    local denied, lists = read(denied_response)
    local status = read(denied[1])[1] or 0 -- the code (1) of the HttpStatus
    if status < 200 or status >= 600 then
        status = 403
    end
    local header_options, body = lists[2], denied[3]
    return { status = status, response = edits_of(header_options), body = body }
end

return _M

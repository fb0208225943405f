--- Envoy's ext_authz over gRPC: envoy.service.auth.v3.Authorization.
-- filter/forwardauth/ext_authz.lua describes the two functions.
local joined = require("headgate.pdk.headers").joined
local protobuf = require "headgate.filter.forwardauth.protobuf"

local field, read = protobuf.field, protobuf.read
local char, concat, floor = string.char, table.concat, math.floor

local _M = {}

local NONE = {}
local METHOD = "/envoy.service.auth.v3.Authorization/Check"

local function frame(message)
    local n = #message
    return char(0, floor(n / 2 ^ 24), floor(n / 2 ^ 16) % 256, floor(n / 256) % 256, n % 256)
        .. message
end

local function is_utf8(text)
    return not text:find("[\128-\255]") or ngx.re.find(text, "^", "ou") ~= nil
end

--- AttributeContext.Peer
local function peer(address, port)
    return field(1, field(1, field(2, address) .. field(3, tonumber(port or ""))))
end

--- AttributeContext.HttpRequest
local function http_request(r, asked)
    local get = r.get
    -- Servers refuse strings that are not UTF-8. Envoy writes "!" as well.
    local function text(number, value)
        return field(number, is_utf8(value) and value or value:gsub("[\128-\255]", "!"))
    end
    local headers, host, body = asked.headers, asked.headers.host or "", asked.body
    headers.host, headers[":authority"], headers[":scheme"] = nil, host, r:scheme()
    headers[":method"], headers[":path"] = asked.method, asked.target
    local parts = {
        text(1, get("headgate_request_id")), field(2, asked.method), text(4, asked.target),
        text(5, host), field(6, r:scheme()), field(9, r.body_length()),
        field(10, (get("server_protocol"):gsub("([23])%.0", "%1"))),
        field(11, body and is_utf8(body) and body), field(12, body),
    }
    for name, values in pairs(headers) do
        parts[#parts + 1] = field(3, text(1, name) .. text(2, joined(name, values)))
    end
    return concat(parts)
end

function _M.request(check, r, asked)
    local get, began = r.get, ngx.req.start_time()
    local time = field(1, floor(began)) .. field(2, floor(began % 1 * 1000) * 1e6)
    local attributes = field(1, peer(get("remote_addr"), get("remote_port")))
        .. field(2, peer(get("server_addr"), get("server_port")))
        .. field(4, field(1, time) .. field(2, http_request(r, asked)))
    local namespace, service = check.to.upstream:match("^([^/]*)/([^/]*)")
    return {
        method = "POST", target = METHOD, body = frame(field(1, attributes)),
        headers = {
            host = service .. "." .. namespace .. ".svc", ["content-type"] = "application/grpc",
        },
    }
end

--- Turn each HeaderValueOption into an edit.
local function edits_of(options)
    local edits = {}
    for i, text in ipairs(options or NONE) do
        local option = read(text)
        local header = read(option[1])
        local adds = read(option[2])[1] == 1 or header[1]:lower() == "set-cookie"
        edits[i] = { adds and "add" or "set", header[1], header[2] or header[3] or "" }
    end
    return edits
end

--- OkHttpResponse
local function admission(text)
    local _, lists = read(text)
    local result = { admitted = true, request = edits_of(lists[2]), response = edits_of(lists[6]) }
    for _, name in ipairs(lists[5] or NONE) do
        table.insert(result.request, { "remove", name, "" })
    end
    result.query = (lists[7] or lists[8]) and {}
    for _, pair in ipairs(lists[7] or NONE) do
        local parameter = read(pair)
        result.query[parameter[1]] = parameter[2] or ""
    end
    for _, name in ipairs(lists[8] or NONE) do
        result.query[name] = false
    end
    return result
end

function _M.result(_, answer)
    local code = (answer.trailers or NONE)["grpc-status"]
        or (answer.headers["grpc-status"] or NONE)[1]
    local message = answer.body and answer.body:sub(6)
    if answer.status ~= 200 or code ~= "0" or not message or frame(message) ~= answer.body then
        error("no CheckResponse: HTTP " .. answer.status .. ", grpc-status " .. (code or "none"), 0)
    end
    local response = read(message)
    if (read(response[1])[1] or 0) == 0 and not response[2] then
        return admission(response[3])
    end
    local denied, lists = read(response[2])
    local status = read(denied[1])[1] or 0
    return {
        status = status >= 200 and status < 600 and status or 403,
        response = edits_of(lists[2]), body = denied[3],
    }
end

return _M

--- Writes the request line and headers of the subrequest to an authentication server (auth-url). The server trusts headers such as
-- X-Original-URL that describe the client's request `r`. So their values come only from the gateway or the route's configuration,
-- never from the client or even from a trusted proxy.
local buffer = require "string.buffer"
local http = require "headgate.pdk.http"
local template = require "headgate.pdk.template"

-- `head` builds the head of one HTTP request at a time: call begin, add the headers, and call finish.
local head = http.head
local huge, lower = math.huge, string.lower

local _M = {}

-- The client's values of these headers are dropped. http.DESCRIBING lists more headers that describe the original request.
local REPLACED = {}
for name in ([[
    x-request-id x-sent-from x-original-url x-original-uri x-original-method x-auth-request-redirect
    x-scheme x-real-ip x-forwarded-for x-forwarded-host cdn-loop
    x-forwarded-proto x-forwarded-scheme x-forwarded-port x-headgate-call
]]):gmatch("%S+") do
    REPLACED[name] = true
end
for _, name in ipairs(http.DESCRIBING) do
    REPLACED[name] = true
end
-- Conditional headers refer to the backend's resource. They are dropped, because the server could respond with 304, 412 or 416.
local CONDITIONS = {
    ["if-match"] = true, ["if-none-match"] = true, ["if-modified-since"] = true,
    ["if-unmodified-since"] = true, ["if-range"] = true, range = true,
}
-- DROPPED is the union of these sets. NOT_PASSED has the headers that are never forwarded.
local DROPPED = head.names(head.NOT_PASSED, REPLACED, CONDITIONS)

-- All requests share these buffers, which is safe because no function here yields.
local uri_buffer, value_buffer = buffer.new(), buffer.new()

--- Compile the custom headers of a route.
-- @tparam table headers pairs of a name and a value template. The last pair for a name wins, and an empty value removes the header.
-- @tparam boolean to_backend whether the server is a backend of this gateway
-- @treturn table the argument `prepared` of _M.head. If there is a custom Host header, its function host(r) returns the value.
function _M.prepare(headers, to_backend)
    local custom = {}
    for _, pair in ipairs(headers) do
        custom[lower(pair[1])] = pair
    end
    local prepared = { custom = custom, to_backend = to_backend, dropped = DROPPED }
    if #headers > 0 then -- a custom header also replaces the client's
        prepared.dropped = head.names(head.NOT_PASSED, REPLACED, CONDITIONS, custom)
    end
    -- The array part of `prepared` lists the custom headers other than Host, each with a function that writes its value to a buffer.
    for key, pair in pairs(custom) do
        local name, value = pair[1], pair[2]
        if value ~= "" and key == "host" then
            prepared.host = template.compile(value)
        elseif value ~= "" then
            prepared[#prepared + 1] = { name = name, write = template.writer(value) }
        end
    end
    return prepared
end

-- Add a header, unless its value is empty or a custom header overrides it.
local function add_default(custom, name, text)
    if #text > 0 and not custom[lower(name)] then
        head.add(name, text)
    end
end

-- Read an nginx variable into a buffer, without creating a Lua string, and return the buffer.
local function read_variable(r, name, into)
    r.append(into:reset(), name, huge) -- without a limit on the length
    return into
end

--- Add the headers that describe the client's request. A loop over templates would take twice as long, because LuaJIT compiles a
-- separate trace for each kind of template.
local function add_default_headers(prepared, r)
    local custom = prepared.custom
    local scheme, host = r:scheme(), r:authority()
    local client = r.get("remote_addr")
    read_variable(r, "request_uri", uri_buffer)
    add_default(custom, "X-Sent-From", "nginx-ingress-controller") -- the value that ingress-nginx sends
    add_default(custom, "X-Original-URL", value_buffer:reset():put(scheme, "://", host, uri_buffer))
    add_default(custom, "X-Original-URI", uri_buffer)
    add_default(custom, "X-Auth-Request-Redirect", uri_buffer)
    add_default(custom, "X-Original-Method", read_variable(r, "request_method", value_buffer))
    add_default(custom, "X-Scheme", scheme)
    add_default(custom, "X-Real-IP", client)
    add_default(custom, "X-Forwarded-For", client)
    add_default(custom, "X-Forwarded-Host", host)
    -- Send X-Forwarded-Proto only if the server is also a backend of this gateway, because all its other requests have that header.
    add_default(custom, "X-Forwarded-Proto", prepared.to_backend and scheme or "")
    add_default(custom, "CDN-Loop", read_variable(r, "hg_loop", value_buffer)) -- lets headgate detect request loops (RFC 8586)
    add_default(custom, "X-Request-ID", read_variable(r, "headgate_request_id", value_buffer))
end

--- @tparam table prepared the result of _M.prepare
-- @tparam table request method, target and host; and `through` if the call is proxied through nginx (upstream/calls.lua)
-- @treturn table the pieces of the request line and headers, for pdk.call
function _M.head(prepared, request, r)
    head.begin(request.method, request.target, request.host)
    head.pass_on(prepared.dropped, r.header_list(true)) -- copy the client's other headers, with their original spelling
    add_default_headers(prepared, r)
    for i = 1, #prepared do
        prepared[i].write(value_buffer:reset(), r)
        if #value_buffer > 0 then
            head.add(prepared[i].name, value_buffer)
        end
    end
    if request.through then
        http.direct(request.through) -- add the header that tells nginx where to send the call
    end
    local pieces = head.finish()
    return pieces
end

return _M

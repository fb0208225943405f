--- Writes the request line and headers of the subrequest to an authentication server (auth-url). The server trusts headers such as
-- X-Original-URL that describe the client's request `r`. So their values come only from the gateway or the route's configuration,
-- never from the client or even from a trusted proxy.
local buffer = require "string.buffer"
local http = require "headgate.pdk.http"
local template = require "headgate.pdk.template"

local head_writer = http.head
local huge, lower = math.huge, string.lower

local _M = {}

-- Only the gateway may set these headers, so the client's values are dropped. Most of them describe the original request. http.DESCRIBING
-- adds more of that kind, such as Forwarded. x-headgate-call is dropped because a client could choose with it where the subrequest goes.
local GATEWAY_HEADERS = {}
for name in ([[
    x-request-id x-sent-from x-original-url x-original-uri x-original-method x-auth-request-redirect
    x-scheme x-real-ip x-forwarded-for x-forwarded-host cdn-loop
    x-forwarded-proto x-forwarded-scheme x-forwarded-port x-headgate-call
]]):gmatch("%S+") do
    GATEWAY_HEADERS[name] = true
end
for _, name in ipairs(http.DESCRIBING) do
    GATEWAY_HEADERS[name] = true
end
-- Conditional headers refer to the backend's resource. They are dropped, because the server could respond with 304, 412 or 416.
local CONDITIONAL_HEADERS = {
    ["if-match"] = true, ["if-none-match"] = true, ["if-modified-since"] = true,
    ["if-unmodified-since"] = true, ["if-range"] = true, range = true,
}
local DROPPED = head_writer.names(head_writer.NOT_PASSED, GATEWAY_HEADERS, CONDITIONAL_HEADERS)

-- All requests share these buffers, which is safe because no function here yields.
local uri_buffer, value_buffer = buffer.new(), buffer.new()

--- @tparam table headers pairs of a name and a value template. The last pair for a name wins, and an empty value removes the header.
-- @tparam boolean server_is_backend true if this gateway serves the host of auth-url itself, so that the server is one of its backends
function _M.prepare(headers, server_is_backend)
    local custom = {}
    for _, pair in ipairs(headers) do
        local name, value = pair[1], pair[2]
        custom[lower(name)] = { name = name, value = value }
    end
    local prepared = {
        server_is_backend = server_is_backend,
        custom_by_name = custom,
        custom_writers = {}, -- the custom headers other than Host; write(buffer, r) expands the value
        dropped = DROPPED, -- the client's headers that are not copied
    }
    if #headers > 0 then -- also drop each client header that has the name of a custom header; the keys of `custom` serve as a set
        prepared.dropped = head_writer.names(head_writer.NOT_PASSED, GATEWAY_HEADERS, CONDITIONAL_HEADERS, custom)
    end
    for lower_name, header in pairs(custom) do
        if header.value ~= "" and lower_name == "host" then
            prepared.host = template.compile(header.value) -- the caller of _M.head calls this function to get the subrequest's host
        elseif header.value ~= "" then
            table.insert(prepared.custom_writers, { name = header.name, write = template.writer(header.value) })
        end
    end
    return prepared
end

local function add_default(custom, name, text)
    if #text > 0 and not custom[lower(name)] then
        head_writer.add(name, text)
    end
end

local function read_variable(r, name, into)
    r.append(into:reset(), name, huge)
    return into
end

--- Add the headers that describe the client's request. They are written out one by one for speed: a loop over a table of templates
-- takes twice as long.
local function add_default_headers(prepared, r)
    local custom = prepared.custom_by_name
    local scheme, host = r:scheme(), r:authority()
    local client_ip = r.get("remote_addr")
    -- uri_buffer keeps the URI for the three headers that need it. value_buffer is overwritten by each value that passes through it.
    read_variable(r, "request_uri", uri_buffer)
    add_default(custom, "X-Sent-From", "nginx-ingress-controller") -- the value that ingress-nginx sends
    add_default(custom, "X-Original-URL", value_buffer:reset():put(scheme, "://", host, uri_buffer))
    add_default(custom, "X-Original-URI", uri_buffer)
    add_default(custom, "X-Auth-Request-Redirect", uri_buffer)
    add_default(custom, "X-Original-Method", read_variable(r, "request_method", value_buffer))
    add_default(custom, "X-Scheme", scheme)
    add_default(custom, "X-Real-IP", client_ip)
    add_default(custom, "X-Forwarded-For", client_ip)
    add_default(custom, "X-Forwarded-Host", host)
    -- Send X-Forwarded-Proto only if the authentication server is a backend of this gateway, because such a server gets the header with its
    -- ordinary requests too.
    add_default(custom, "X-Forwarded-Proto", prepared.server_is_backend and scheme or "")
    add_default(custom, "X-Request-ID", read_variable(r, "headgate_request_id", value_buffer))
end

--- CDN-Loop (RFC 8586) ends request loops, but Anubis challenges every client whose request has it. So a server in the cluster gets it
-- only after a subrequest has come back. X-Sent-From reveals that, unless the route replaces this header.
local function may_loop(prepared, upstream, r)
    return upstream.outside or prepared.custom_by_name["x-sent-from"] or r.get("http_x_sent_from")
end

function _M.head(prepared, subrequest, upstream, r)
    head_writer.begin(subrequest.method, subrequest.target, subrequest.host)
    local client_headers, header_count = r.header_list(true)
    head_writer.pass_on(prepared.dropped, client_headers, header_count)
    add_default_headers(prepared, r)
    if may_loop(prepared, upstream, r) then
        add_default(prepared.custom_by_name, "CDN-Loop", read_variable(r, "hg_loop", value_buffer))
    end
    local custom_writers = prepared.custom_writers
    for i = 1, #custom_writers do
        local header = custom_writers[i]
        header.write(value_buffer:reset(), r)
        if #value_buffer > 0 then
            head_writer.add(header.name, value_buffer)
        end
    end
    if subrequest.through then
        http.direct(subrequest.through) -- add the headers that tell the internal nginx server where to forward the subrequest
    end
    local pieces = head_writer.finish()
    return pieces
end

return _M

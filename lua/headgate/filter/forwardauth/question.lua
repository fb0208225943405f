--- Writes the head of the request to the server of auth-url. What describes the client's request
-- comes from the gateway and the route's author alone, even behind a trusted proxy.
local buffer = require "string.buffer"
local http = require "headgate.pdk.http"
local template = require "headgate.pdk.template"

local head, huge, lower = http.head, math.huge, string.lower

local _M = {}

-- The client's headers of these names are left out.
local REPLACED = {}
for name in ([[
    x-request-id x-sent-from x-original-url x-original-uri x-original-method x-auth-request-redirect
    x-scheme x-real-ip x-forwarded-for x-forwarded-host cdn-loop
    x-forwarded-proto x-forwarded-scheme x-forwarded-port x-headgate-call
]] .. table.concat(http.DESCRIBING, " ")):gmatch("%S+") do
    REPLACED[name] = true
end
-- These are about the backend's resource; the server could answer 304, 412 or 416.
local CONDITIONS = {
    ["if-match"] = true, ["if-none-match"] = true, ["if-modified-since"] = true,
    ["if-unmodified-since"] = true, ["if-range"] = true, range = true,
}
local DROPPED = head.names(head.NOT_PASSED, REPLACED, CONDITIONS)

-- All requests use these: nothing in here yields.
local uri, value = buffer.new(), buffer.new()

--- @tparam table headers the author's pairs of name and template. The last pair of a name counts,
--   and an empty value removes the header
-- @tparam boolean to_backend the server is a backend of this gateway
-- @treturn table for head(); host(r) gives the Host if the author sets one
function _M.prepare(headers, to_backend)
    local own = {}
    for _, pair in ipairs(headers) do
        own[lower(pair[1])] = pair
    end
    local sent = { own = own, to_backend = to_backend, dropped = DROPPED }
    if headers[1] then
        sent.dropped = head.names(head.NOT_PASSED, REPLACED, CONDITIONS, own)
    end
    for key, pair in pairs(own) do
        if pair[2] ~= "" and key == "host" then
            sent.host = template.compile(pair[2])
        elseif pair[2] ~= "" then
            sent[#sent + 1] = { name = pair[1], write = template.writer(pair[2]) }
        end
    end
    return sent
end

local function add(own, name, text)
    if #text > 0 and not own[lower(name)] then
        head.add(name, text)
    end
end

local function variable(r, name, into)
    r.append(into:reset(), name, huge)
    return into
end

--- A loop over templates would cost twice as much: LuaJIT needs a trace for each kind of them.
local function describe(sent, r)
    local own, scheme, host, client = sent.own, r:scheme(), r:authority(), r.get("remote_addr")
    variable(r, "request_uri", uri)
    add(own, "X-Sent-From", "nginx-ingress-controller")
    add(own, "X-Original-URL", value:reset():put(scheme, "://", host, uri))
    add(own, "X-Original-URI", uri)
    add(own, "X-Auth-Request-Redirect", uri)
    add(own, "X-Original-Method", variable(r, "request_method", value))
    add(own, "X-Scheme", scheme)
    add(own, "X-Real-IP", client)
    add(own, "X-Forwarded-For", client)
    add(own, "X-Forwarded-Host", host)
    -- A backend expects this one, as it gets it with any other request.
    add(own, "X-Forwarded-Proto", sent.to_backend and scheme or "")
    add(own, "CDN-Loop", variable(r, "hg_loop", value))
    add(own, "X-Request-ID", variable(r, "headgate_request_id", value))
end

--- @tparam table sent of prepare()
-- @tparam table request method, target and host; through: a callee of upstream/calls.lua, or nil
-- @treturn table the head for pdk.call
function _M.head(sent, request, r)
    head.begin(request.method, request.target, request.host)
    head.pass_on(sent.dropped, r.header_list(true))
    describe(sent, r)
    for i = 1, #sent do
        sent[i].write(value:reset(), r)
        if #value > 0 then
            head.add(sent[i].name, value)
        end
    end
    if request.through then
        http.direct(request.through)
    end
    local pieces = head.finish()
    return pieces
end

return _M

--- Caches the responses of authentication servers for all workers. Keys are keyed hashes, so the
-- dict holds no credentials. A full dict evicts the least recently used entries.
local cjson = require "cjson.safe"
local template = require "headgate.pdk.template"

local find, gmatch, lower, match = string.find, string.gmatch, string.lower, string.match
local concat, min, sort = table.concat, math.min, table.sort

local _M = {}

local NONE = {}
local MAX_BYTES = 16 * 1024

-- Headers that differ among the requests of one client and identify nobody. Any other header may
-- hold a credential.
local INCIDENTAL = {}
for name in gmatch([[
    accept accept-encoding accept-language cache-control pragma priority purpose referer
    upgrade-insecure-requests x-requested-with service-worker last-event-id early-data
    sec-fetch-dest sec-fetch-mode sec-fetch-site sec-fetch-user sec-fetch-storage-access sec-purpose
    sec-websocket-extensions sec-websocket-key sec-websocket-version
    content-encoding content-length content-type grpc-timeout
    if-match if-modified-since if-none-match if-range if-unmodified-since range
    connection expect host keep-alive te transfer-encoding upgrade
    b3 sentry-trace traceparent tracestate uber-trace-id x-amzn-trace-id x-cloud-trace-context
    x-b3-parentspanid x-b3-sampled x-b3-spanid x-b3-traceid
    request-id x-correlation-id x-request-id x-request-start
    cdn-loop cf-ray via x-amz-cf-id x-azure-ref x-forwarded-for x-varnish
]], "%S+") do
    INCIDENTAL[name] = true
end

--- "ab" and "c" differ from "a" and "bc".
local function delimited(value)
    return #value .. ":" .. value
end

-- What two requests must have in common besides their headers, whatever the key says. The query
-- may hold a token.
local circumstances = template.compile("${scheme}${http_host}${request_method}${args}"
    .. "${remote_addr}${ssl_client_verify}${ssl_client_fingerprint}", nil, delimited)

local function headers_of()
    local lines = {}
    for name, values in pairs((ngx.req.get_headers(0))) do
        if not INCIDENTAL[name] then
            values = type(values) == "table" and concat(values, "\n") or values
            lines[#lines + 1] = delimited(name) .. delimited(values)
        end
    end
    sort(lines)
    local text = concat(lines)
    return text
end

--- Does a variable say who asks, as opposed to what for or from where?
local function identifies(name)
    return name == "remote_user" or find(name, "^cookie_") or find(name, "^arg_")
        or find(name, "^http_") and name ~= "http_host"
        or find(name, "^ssl_client_") and name ~= "ssl_client_verify"
end

--- Make the function that gives the key of a request. Only requests with the same credentials get
-- the same key; the template can only divide them further. Other paths share it only if the
-- template names a credential, and not the path. The function gives nil if the request has none of
-- the credentials that the template names.
-- @tparam string text a template
function _M.key_reader(text)
    local credentials, identified = {}, false
    for name in gmatch(text, "%${([%w_]+)}") do
        credentials[name] = identifies(name) or nil
    end
    local anonymous = next(credentials) == nil
    local fill = template.compile(anonymous and text .. "${request_uri}" or text, nil,
        function(value, name)
            identified = identified or credentials[name] and value ~= ""
            return delimited(value)
        end)
    return function(r)
        identified = anonymous
        local key = fill(r)
        return identified and key .. circumstances(r) .. headers_of() or nil
    end
end

--- How long an answer may be kept. Its headers can shorten the time.
-- @tparam table times pairs of a status (0: any) and milliseconds
-- @tparam table answer of upstream/client.lua
-- @treturn number seconds; 0 if it must not be kept
function _M.lifetime(times, answer)
    local headers = answer.headers
    local control = lower(concat(headers["cache-control"] or NONE, ","))
    if headers["set-cookie"] or find(control, "no%-cache") or find(control, "no%-store")
        or find(control, "private") then
        return 0
    end
    for name in gmatch(lower(concat(headers.vary or NONE, ",")), "[^%s,]+") do
        if name ~= "accept-encoding" and name ~= "origin" then
            return 0
        end
    end
    local age = match(control, "s%-maxage=(%d+)") or match(control, "max%-age=(%d+)")
    for _, time in ipairs(times) do
        if time[1] == answer.status or time[1] == 0 then
            return min(time[2] / 1000, tonumber(age) or math.huge)
        end
    end
    return 0
end

--- @treturn table|nil the result
function _M.get(dict, key)
    local text = dict:get(key)
    return text and cjson.decode(text)
end

--- Keep a result, if there is room.
function _M.set(dict, key, result, seconds)
    local text = seconds > 0 and cjson.encode(result)
    if text and #text <= MAX_BYTES then
        dict:set(key, text, seconds)
    end
end

return _M

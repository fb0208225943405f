--- Caches the responses of authentication servers for all workers. Keys are keyed hashes, so the
-- dict holds no credentials. A full dict evicts the least recently used entries.
local cjson = require "cjson.safe"
local clear = require "table.clear"
local ffi = require "ffi"
local memory = require "headgate.pdk.memory"
local template = require "headgate.pdk.template"

local find, gmatch, lower, match = string.find, string.gmatch, string.lower, string.match
local concat, min, sort = table.concat, math.min, table.sort

--- The headers of an answer that lifetime() reads.
local _M = { READS = { ["cache-control"] = true, ["set-cookie"] = true, vary = true } }
local mt = { __index = _M }

local NONE = {}
local MAX_BYTES = 16 * 1024
-- How long a worker uses an answer without looking at the dict again.
local REMEMBER_SECONDS = 1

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

--- End a part of a key with its length: "ab" and "c" differ from "a" and "bc".
-- @tparam number from the length of the key before the part
local function end_part(out, from)
    out:put(":", #out - from)
end

local function write_text(out, text)
    out:put(text, ":", #text)
end

local function write_variable(out, r, name)
    local from = #out
    r.append(out, name, math.huge)
    end_part(out, from)
end

local verify = template.reader("ssl_client_verify")
local fingerprint = template.reader("ssl_client_fingerprint")

--- What two requests must have in common besides their headers, whatever the key says. The query
-- may hold a token.
local function write_circumstances(out, r)
    write_text(out, r:scheme())
    write_text(out, r:authority())
    write_variable(out, r, "request_method")
    write_variable(out, r, "args")
    write_variable(out, r, "remote_addr")
    write_text(out, verify(r))
    write_text(out, fingerprint(r))
end

-- For write_headers: the names; the position of the last header of each name; and for each
-- position the one before it with the same name.
local names, last, earlier = {}, {}, {}

--- Write the headers sorted by name, because some clients shuffle them.
local function write_headers(out, headers, n)
    clear(names)
    clear(last)
    for i = 0, n - 1 do
        local name = ffi.string(headers[i].key.data, headers[i].key.len)
        if not INCIDENTAL[name] then
            names[#names + 1], earlier[i + 1], last[name] = name, last[name] or 0, i + 1
        end
    end
    sort(names)
    for _, name in ipairs(names) do
        local at = last[name]
        local value = headers[at - 1].value
        write_text(out, name)
        out:putcdata(value.data, value.len):put(":", value.len)
        last[name] = earlier[at]
    end
end

--- Does a variable say who asks, as opposed to what for or from where?
local function identifies(name)
    return name == "remote_user" or find(name, "^cookie_") or find(name, "^arg_")
        or find(name, "^http_") and name ~= "http_host"
        or find(name, "^ssl_client_") and name ~= "ssl_client_verify"
end

--- Make the function that writes the key of a request. Only requests with the same credentials get
-- the same key; the template can only divide them further. Other paths share it only if the
-- template names a credential, and not the path.
-- @tparam table settings key: the template; scope: a hash that also covers its literal text
-- @tparam function write_target of template.writer
-- @treturn function function(buffer, r) gives false if the request has none of the credentials that
--   the template names, or if it may be the test of a cluster
function _M.key_writer(settings, write_target)
    local parts, credentials = {}, {}
    for name in gmatch(settings.key, "%${([%w_]+)}") do
        parts[#parts + 1] = template.writer("${" .. name .. "}")
        credentials[#parts] = identifies(name) or nil
    end
    local anonymous = next(credentials) == nil
    parts[#parts + 1] = anonymous and template.writer("${request_uri}") or nil
    return function(out, r)
        local identified = anonymous
        out:put(settings.scope, " ")
        local from = #out
        write_target(out, r)
        end_part(out, from)
        write_circumstances(out, r)
        for i = 1, #parts do
            from = #out
            parts[i](out, r)
            identified = identified or credentials[i] and #out > from or false
            end_part(out, from)
        end
        write_headers(out, r.header_list())
        return identified and not last["headgate-cluster"]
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

--- @tparam table dict shared
-- @tparam function now gives monotonic seconds
function _M.new(dict, now)
    return setmetatable({ dict = dict, recent = memory.new(now) }, mt)
end

--- @treturn table|nil the result. Requests share it, so it must not be changed
function _M:get(key, stamp)
    local result = self.recent:get(key, stamp)
    if result then
        return result
    end
    -- The time is read first: that of a later answer must not prolong this one.
    local seconds = self.dict:ttl(key)
    local text = seconds and self.dict:get(key)
    result = text and cjson.decode(text)
    if result then
        self.recent:set(key, stamp, result, min(seconds, REMEMBER_SECONDS), #text)
    end
    return result
end

--- Keep a result, if there is room.
function _M:set(key, result, seconds)
    local text = seconds > 0 and cjson.encode(result)
    if text and #text <= MAX_BYTES then
        self.dict:set(key, text, seconds)
    end
end

return _M

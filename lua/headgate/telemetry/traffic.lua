--- Sends the daemon each route's counts since the last flush of metrics.lua. The dashboard and `headgate top` show them.
-- This code runs during the flush, so it adds no work to requests.
local buffer = require "string.buffer"
local ffi = require "ffi"

local series_store = require "headgate.telemetry.series_store"
local outbox = require "headgate.telemetry.outbox"

local RECEIVED, SENT, DURATION = series_store.RECEIVED_SLOT, series_store.SENT_SLOT, series_store.DURATION_SLOT
local BUCKETS, UPSTREAM_TIME = series_store.BUCKETS, series_store.UPSTREAM_TIME_SLOT
-- Codes are ordered by status.
local FIRST_4XX_CODE, FIRST_5XX_CODE = 400 * series_store.CODES_PER_STATUS, 500 * series_store.CODES_PER_STATUS

local _M = {}

--- The number is the format of the records. When it changes, also change it in the path at which the daemon fetches them.
_M.QUEUE_KEY = "items/2"

--- The binary record of one route. In the queue to the daemon, each record is followed by the label that identifies the route, which is
-- label_bytes long. client_errors counts 4xx responses, and errors counts 5xx responses. answers is positive if the route has been seen
-- to work. The proxy's own redirects and refusals do not show that.
_M.Record = ffi.typeof([[struct {
    uint32_t second, label_bytes;
    int32_t requests, client_errors, errors, answers;
    float received, sent;
    int32_t durations[$];
}]], BUCKETS)
local RECORD_BYTES = ffi.sizeof(_M.Record)
-- If the queue has less free space than this, all routes are merged into one record, so that at least the totals stay complete.
local MIN_FREE_BYTES = 4 * 1024 * 1024
local MERGED_LABEL = "\1" -- marks that merged record for the daemon
local SWITCHING_PROTOCOLS, FIRST_REDIRECT, NOT_MODIFIED = 101, 300, 304

--- Such a response may also come from the cache. OPTIONS is left out, because the proxy answers CORS preflights even for dead pods.
local function is_success(code)
    local status, method = math.floor(code / series_store.CODES_PER_STATUS), code % series_store.CODES_PER_STATUS
    return (status >= SWITCHING_PROTOCOLS and status < FIRST_REDIRECT or status == NOT_MODIFIED)
        and series_store.METHODS[method] ~= "OPTIONS"
end

local function count_proxied(entry)
    local count = 0
    for bucket = 1, BUCKETS do
        count = count + entry[UPSTREAM_TIME + bucket]
    end
    return count
end

--- @treturn table call its functions in this order, without yielding in between. Repeat code() and route() for each route.
--   begin()
--   code(code, n): adds n requests with this code to the current route
--   route(entry): adds the route's bytes and durations, and moves on to the next route
--   send()
function _M.new(deps)
    local record = _M.Record()
    local records = buffer.new()
    local second = 0
    local per_route = true
    local self = {}

    local function append_record(label)
        record.second, record.label_bytes = second, #label
        records:putcdata(record, RECORD_BYTES):put(label)
        ffi.fill(record, RECORD_BYTES)
    end

    function self.begin()
        second = math.floor(deps.now())
        per_route = deps.dict:free_space() > MIN_FREE_BYTES
    end

    function self.code(code, n)
        record.requests = record.requests + n
        if code >= FIRST_5XX_CODE then
            record.errors = record.errors + n
        elseif code >= FIRST_4XX_CODE then
            record.client_errors = record.client_errors + n
        elseif is_success(code) then
            record.answers = record.answers + n
        end
    end

    function self.route(entry)
        record.received = record.received + entry[RECEIVED]
        record.sent = record.sent + entry[SENT]
        for bucket = 1, BUCKETS do
            record.durations[bucket - 1] = record.durations[bucket - 1] + entry[DURATION + bucket]
        end
        local answers_of_pods = count_proxied(entry) - (entry.failed_tries or 0)
        record.answers = math.max(record.answers, answers_of_pods, entry.has_open_answer and 1 or 0)
        if per_route then
            append_record(entry.label)
        end
    end

    function self.send()
        -- If the routes were merged, route() has appended nothing, and `record` holds their sum. Otherwise `record` is empty.
        if record.requests > 0 or record.answers > 0 then
            append_record(MERGED_LABEL)
        end
        if #records > 0 then
            outbox.put(deps.dict, records:get(), _M.QUEUE_KEY)
        end
    end

    return self
end

return _M

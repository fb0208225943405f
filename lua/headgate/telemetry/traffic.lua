--- Sends the daemon each route's counts since the last flush of metrics.lua. The dashboard and `headgate top` show them.
-- This code runs during the flush, so it adds no work to requests.
local buffer = require "string.buffer"
local ffi = require "ffi"

local new_array = require "headgate.ffi.array"
local series_store = require "headgate.telemetry.series_store"
local outbox = require "headgate.telemetry.outbox"

local RECEIVED, SENT, DURATION = series_store.RECEIVED_SLOT, series_store.SENT_SLOT, series_store.DURATION_SLOT
local BUCKETS, UPSTREAM_TIME = series_store.BUCKETS, series_store.UPSTREAM_TIME_SLOT
-- Codes are ordered by status.
local FIRST_4XX_CODE, FIRST_5XX_CODE = 400 * series_store.CODES_PER_STATUS, 500 * series_store.CODES_PER_STATUS

local _M = {}

-- The binary record of one route. In the queue to the daemon, each record is followed by the label that identifies the route, which is
-- label_bytes long. client_errors counts 4xx responses, and errors counts 5xx responses.
pcall(ffi.cdef, [[
typedef struct {
    uint32_t second, label_bytes;
    int32_t requests, client_errors, errors;
    float received, sent;
    int32_t durations[12];
} headgate_traffic;
]])
local RECORD_BYTES = ffi.sizeof("headgate_traffic")
-- If the queue has less free space than this, all routes are merged into one record, so that at least the totals stay complete.
local MIN_FREE_BYTES = 4 * 1024 * 1024
local MERGED_LABEL = "\1" -- marks that merged record for the daemon
-- The struct cannot grow, because a daemon of release 1.1 may read it. So a record with requests of more than 30 s is followed by an empty
-- one. Its label consists of this byte, the long buckets from the second on as 32-bit counts, and the label of the route.
local LONG_MARK = "\2"
-- An empty record with this label precedes a route whose only responses below 500 are permanent redirects of the proxy itself. Its
-- redirect to HTTPS does not show that a failing route has recovered.
local REDIRECTS_MARK = "\3"
local PERMANENT_REDIRECTS = { [301] = true, [308] = true }
local SENT_LONG_BUCKETS = series_store.LONG_BUCKETS - 1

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
    local record = ffi.new("headgate_traffic")
    local long, has_long = new_array("int32_t[?]", SENT_LONG_BUCKETS), false
    local redirects, redirects_mark = 0, ffi.new("headgate_traffic", { label_bytes = #REDIRECTS_MARK })
    local records = buffer.new()
    local second = 0
    local per_route = true
    local self = {}

    local function put_record(label)
        record.second, record.label_bytes = second, #label
        records:putcdata(record, RECORD_BYTES):put(label)
        ffi.fill(record, RECORD_BYTES)
    end

    local function append_record(label)
        if redirects > 0 and redirects == record.requests - record.errors then
            redirects_mark.second = second
            records:putcdata(redirects_mark, RECORD_BYTES):put(REDIRECTS_MARK)
        end
        redirects = 0
        put_record(label)
        if has_long then
            put_record(LONG_MARK .. ffi.string(long, ffi.sizeof(long)) .. label)
            ffi.fill(long, ffi.sizeof(long))
            has_long = false
        end
    end

    local function add_long(counts)
        for i = 1, SENT_LONG_BUCKETS do
            local n = counts[series_store.LONG_DURATION_OFFSET + 1 + i]
            if n then
                long[i - 1] = long[i - 1] + n
                has_long = true
            end
        end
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
        elseif PERMANENT_REDIRECTS[math.floor(code / series_store.CODES_PER_STATUS)] then
            redirects = redirects + n
        end
    end

    function self.route(entry)
        record.received = record.received + entry[RECEIVED]
        record.sent = record.sent + entry[SENT]
        for bucket = 1, BUCKETS do
            record.durations[bucket - 1] = record.durations[bucket - 1] + entry[DURATION + bucket]
        end
        if entry.long then
            add_long(entry.long)
        end
        if redirects > 0 and count_proxied(entry) > record.errors then
            redirects = 0 -- A pod has sent one of them.
        end
        if per_route then
            append_record(entry.label)
        end
    end

    function self.send()
        -- If the routes were merged, route() has appended nothing, and `record` holds their sum. Otherwise `record` is empty.
        if record.requests > 0 then
            append_record(MERGED_LABEL)
        end
        if #records > 0 then
            outbox.put(deps.dict, records:get())
        end
    end

    return self
end

return _M

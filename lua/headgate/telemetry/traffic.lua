--- Reports to the daemon what metrics.lua has counted since its last flush, for the statistics of
-- the dashboard and of `headgate top` (sync/telemetry/traffic). Requests never come here.
local buffer = require "string.buffer"
local ffi = require "ffi"

local metrics = require "headgate.telemetry.metrics"
local outbox = require "headgate.telemetry.outbox"

local RECEIVED, SENT, DURATION = metrics.RECEIVED, metrics.SENT, metrics.DURATION
local BUCKETS = metrics.BUCKETS
local CLIENT_ERROR, ERROR = 400 * metrics.RADIX, 500 * metrics.RADIX

local _M = {}

-- The label follows it.
pcall(ffi.cdef, [[
typedef struct {
    uint32_t second, label_bytes;
    int32_t requests, client_errors, errors;
    float received, sent;
    int32_t durations[12];
} headgate_traffic;
]])
local BYTES = ffi.sizeof("headgate_traffic")
-- With less room than this, all routes are reported as one: the host's totals stay complete.
local RESERVE = 4 * 1024 * 1024
local UNNAMED = "\1"

--- @tparam table o dict: see outbox.lua; now: the time of day
-- @treturn table begin(); for each route code(code, n), any number of times, and route(entry);
--   send(). Nothing may yield between begin and send.
function _M.new(o)
    local record, records = ffi.new("headgate_traffic"), buffer.new()
    local self, second, named = {}, 0, true

    local function put(label)
        record.second, record.label_bytes = second, #label
        records:putcdata(record, BYTES):put(label)
        ffi.fill(record, BYTES)
    end

    function self.begin()
        second, named = math.floor(o.now()), o.dict:free_space() > RESERVE
    end

    function self.code(code, n)
        record.requests = record.requests + n
        if code >= ERROR then
            record.errors = record.errors + n
        elseif code >= CLIENT_ERROR then
            record.client_errors = record.client_errors + n
        end
    end

    function self.route(e)
        record.received, record.sent = record.received + e[RECEIVED], record.sent + e[SENT]
        for b = 1, BUCKETS do
            record.durations[b - 1] = record.durations[b - 1] + e[DURATION + b]
        end
        if named then
            put(e.label)
        end
    end

    function self.send()
        if record.requests > 0 then
            put(UNNAMED)
        end
        if #records > 0 then
            outbox.put(o.dict, records:get())
        end
    end

    return self
end

return _M

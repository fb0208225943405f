--- Reports the retries of each upstream, and samples of its endpoints' response times, to the daemon (sync/telemetry/traffic).
-- A report shares the queue of failed requests. It is one line, in which each endpoint has a sum of seconds and a number of samples:
--
--   upstreams {"second":1700000000,"retries":{"a/web/80":2},"timeouts":{"a/web/80":1},"samples":{"a/web/80":{"10.0.0.1:80":[0.03,3]}}}
--
-- `timeouts` counts those of the retries that follow an unanswered connection attempt.
local outbox = require "headgate.telemetry.outbox"

local _M = {}

-- The first limit bounds a worker's cost. The second keeps a busy upstream from using up the samples of the quiet ones.
local SAMPLES_PER_SECOND = 100
local SAMPLES_PER_UPSTREAM, PERIOD_SECONDS = 20, 15

--- @tparam table deps
--   dict       the queue to the daemon
--   variables  reads nginx variables (ffi/variable.lua)
--   encode     writes JSON
--   now        returns the wall-clock time
function _M.new(deps)
    local get, get_seconds = deps.variables.get, deps.variables.get_seconds
    local retries, timeouts, samples = {}, {}, {}
    local left_in_second = SAMPLES_PER_SECOND
    local taken_in_period = {} -- by upstream ID
    local flushes = 0
    local self = {}

    -- The time to the headers leaves out slow clients and long streams. It is nil without a response, and after a retry.
    local function take_sample(upstream_id)
        local seconds = get_seconds("upstream_header_time")
        local address = seconds and get("upstream_addr")
        if address then
            local by_address = samples[upstream_id] or {}
            local sum = by_address[address] or { 0, 0 }
            sum[1], sum[2] = sum[1] + seconds, sum[2] + 1
            samples[upstream_id], by_address[address] = by_address, sum
        end
    end

    --- Call this in the log phase.
    function self.observe(upstream_id)
        local taken = taken_in_period[upstream_id] or 0
        if taken < SAMPLES_PER_UPSTREAM and left_in_second > 0 then
            taken_in_period[upstream_id] = taken + 1
            left_in_second = left_in_second - 1
            take_sample(upstream_id)
        end
    end

    function self.add_retries(upstream_id, count, early_timeouts)
        retries[upstream_id] = (retries[upstream_id] or 0) + count
        if early_timeouts then
            timeouts[upstream_id] = (timeouts[upstream_id] or 0) + early_timeouts
        end
    end

    --- Call this once a second.
    function self.flush()
        left_in_second = SAMPLES_PER_SECOND
        flushes = flushes + 1
        if flushes % PERIOD_SECONDS == 0 then
            taken_in_period = {}
        end
        if next(retries) == nil and next(samples) == nil then
            return
        end
        -- While the daemon is down, half of the queue stays free for failed requests.
        if deps.dict:free_space() > deps.dict:capacity() / 2 then
            local report = { second = math.floor(deps.now()), retries = retries, timeouts = timeouts, samples = samples }
            outbox.put(deps.dict, "upstreams " .. deps.encode(report) .. "\n")
        end
        retries, timeouts, samples = {}, {}, {}
    end

    return self
end

return _M

--- Reports the retries of each upstream, and samples of its endpoints' requests, to the daemon (sync/telemetry/traffic).
-- A report shares the queue of failed requests, and is one line:
--
--   upstreams {"second":1700000000,"retries":{"a/web/80":2},"timeouts":{"a/web/80":1},"samples":{"a/web/80":{"10.0.0.1:80":[0.1,3,4,3,1]}}}
--
-- `timeouts` counts those of the retries that follow an unanswered connection attempt.
local outbox = require "headgate.telemetry.outbox"

local _M = {}

-- A worker samples its first requests of each second, so the counts of a small site are exact. Busy upstreams would use up all of these
-- samples, so there is a reserve, of which each upstream gets only a few in a period.
local SAMPLES_PER_SECOND, RESERVE_PER_SECOND = 50, 100
local RESERVE_PER_UPSTREAM, PERIOD_SECONDS = 20, 15
-- The fields of an endpoint's sums. SECONDS is the time to the headers of TIMED responses.
local SECONDS, TIMED, TRIES, ANSWERS, ERRORS = 1, 2, 3, 4, 5
local FIRST_STATUS, CLIENT_CLOSED = 100, 499
-- A client that leaves sooner says nothing about the endpoint.
local LONG_WAIT_SECONDS = 1

--- @tparam table deps
--   dict       the queue to the daemon
--   variables  reads nginx variables (ffi/variable.lua)
--   encode     writes JSON
--   now        returns the wall-clock time
function _M.new(deps)
    local get, get_seconds = deps.variables.get, deps.variables.get_seconds
    local retries, timeouts, samples = {}, {}, {}
    local left_in_second = SAMPLES_PER_SECOND + RESERVE_PER_SECOND
    local taken_in_period = {} -- by upstream ID
    local flushes = 0
    local self = {}

    local function count_try(upstream_id, address)
        local by_address = samples[upstream_id] or {}
        local sums = by_address[address] or { 0, 0, 0, 0, 0 }
        samples[upstream_id], by_address[address] = by_address, sums
        sums[TRIES] = sums[TRIES] + 1
        return sums
    end

    --- Every try but the last has failed. nginx lists a try for which no endpoint was chosen by a name without a port.
    -- @treturn table|nil the sums of the last endpoint
    local function count_tries(upstream_id, addresses)
        local sums
        for address in addresses:gmatch("[%x.:%[%]]+:%d+") do
            if sums then
                sums[ERRORS] = sums[ERRORS] + 1
            end
            sums = count_try(upstream_id, address)
        end
        return sums
    end

    local function take_sample(upstream_id, status)
        -- The time to the headers leaves out slow clients and long streams. It is nil without a response, and after a retry.
        local seconds, addresses = get_seconds("upstream_header_time"), get("upstream_addr") or ""
        local sums
        if seconds then
            sums = count_try(upstream_id, addresses)
            sums[SECONDS], sums[TIMED] = sums[SECONDS] + seconds, sums[TIMED] + 1
        else
            sums = count_tries(upstream_id, addresses)
        end
        if not sums then
            return
        end
        if status >= FIRST_STATUS and status < CLIENT_CLOSED then
            sums[ANSWERS] = sums[ANSWERS] + 1
        elseif status ~= CLIENT_CLOSED or (get_seconds("upstream_response_time") or 0) > LONG_WAIT_SECONDS then
            sums[ERRORS] = sums[ERRORS] + 1
        end
    end

    --- Call this in the log phase.
    function self.observe(upstream_id, status)
        local taken = taken_in_period[upstream_id] or 0
        if left_in_second > RESERVE_PER_SECOND or taken < RESERVE_PER_UPSTREAM and left_in_second > 0 then
            taken_in_period[upstream_id] = taken + 1
            left_in_second = left_in_second - 1
            take_sample(upstream_id, status)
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
        left_in_second = SAMPLES_PER_SECOND + RESERVE_PER_SECOND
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

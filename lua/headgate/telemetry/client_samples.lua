--- Samples requests, so that the daemon can name the busiest clients (sync/telemetry/clients).
--
-- A request is sampled with a probability that is in proportion to its share of the requests, or of the time at the pods, whichever is
-- larger. That share is taken both of its route and of the whole worker. So a quiet route is sampled in full beside a busy one, and a
-- few slow requests are not lost among many quick ones. Each sample has its probability, from which the daemon estimates the totals.
local buffer = require "string.buffer"
local ffi = require "ffi"

local outbox = require "headgate.telemetry.outbox"

local find, max, min, sub = string.find, math.max, math.min, string.sub

local _M = {}

--- The number is the format of the records. When it changes, also change it in the path at which the daemon fetches them.
_M.QUEUE_KEY = "clients/1"

--- The binary part of a sample. The route's label, the address, the user agent and the path follow it, with the given lengths.
_M.Record = ffi.typeof [[struct {
    uint32_t second;
    float probability, pod_seconds;
    uint16_t label_bytes, address_bytes, agent_bytes, path_bytes;
}]]
local RECORD_BYTES = ffi.sizeof(_M.Record)

-- A probability is one of these factors times the request's share. With a factor of 5, the first five requests of each second are all
-- sampled, and 1,000 requests give about 30 samples.
local MAX_ROUTE_FACTOR, WORKER_FACTOR = 5, 20
-- With many routes in use, the route factor shrinks until a worker takes about this many samples a second.
local SAMPLES_PER_SECOND = 250
-- This limit applies in the seconds before the factor has adapted.
local MAX_SAMPLES_PER_FLUSH = 1000
-- Googlebot's name ends about 200 bytes into its user agent.
local MAX_AGENT_BYTES, MAX_PATH_BYTES = 256, 128
local NEARLY_NO_SECONDS = 1e-9 -- keeps a divisor above zero

-- LuaJIT reads the fields of a struct with fewer checks than variables. Each flush halves `requests` and `seconds`, the worker's sums.
-- Each request takes its probability off `credit`, and is sampled if that overdraws it. That is cheaper than a random number for each
-- request, and has no bias, because the credit begins each second at random.
local State = ffi.typeof("struct { double route_factor, requests, seconds, credit; }")

--- Queries and path parameters, such as ";jsessionid=", can hold credentials. LuaJIT cannot compile a search for a pattern.
local function path_of(uri)
    local after = MAX_PATH_BYTES + 1
    after = min(after, find(uri, "?", 1, true) or after, find(uri, "#", 1, true) or after, find(uri, ";", 1, true) or after)
    local path = sub(uri, 1, after - 1)
    return path
end

--- @tparam table deps
--   dict    holds the queue to the daemon
--   get     reads an nginx variable
--   now     returns the wall-clock time
--   random  returns a number from 0 to 1
function _M.new(deps)
    local get = deps.get
    local record, samples = _M.Record(), buffer.new()
    local second -- the time of the last flush, because ngx.now would keep LuaJIT from compiling a sample
    local state = State(MAX_ROUTE_FACTOR, 0, 0, deps.random())
    local chosen = 0 -- since the last flush
    local self = {}

    local function take_sample(label, probability, pod_seconds)
        chosen = chosen + 1
        if chosen > MAX_SAMPLES_PER_FLUSH then
            return
        end
        local address = get("remote_addr") or ""
        local agent = sub(get("http_user_agent") or "", 1, MAX_AGENT_BYTES)
        -- A secret in the path is a usual reason to exclude a request from the access log.
        local path = get("headgate_log") ~= "0" and path_of(get("request_uri") or "") or ""
        second = second or math.floor(deps.now())
        record.second, record.probability, record.pod_seconds = second, probability, pod_seconds
        record.label_bytes, record.address_bytes, record.agent_bytes, record.path_bytes = #label, #address, #agent, #path
        samples:putcdata(record, RECORD_BYTES):put(label, address, agent, path)
    end

    --- Call this in the log phase. route_requests and route_seconds are the route's sums since the last flush, with this request.
    function self.observe(label, pod_seconds, route_requests, route_seconds)
        state.requests, state.seconds = state.requests + 1, state.seconds + pod_seconds
        local share_of_route = max(1 / route_requests, pod_seconds / (route_seconds + NEARLY_NO_SECONDS))
        local share_of_worker = max(1 / state.requests, pod_seconds / (state.seconds + NEARLY_NO_SECONDS))
        local probability = min(1, max(state.route_factor * share_of_route, WORKER_FACTOR * share_of_worker))
        state.credit = state.credit - probability
        if state.credit < 0 then
            state.credit = state.credit + 1
            take_sample(label, probability, pod_seconds)
        end
    end

    --- Call this once a second.
    function self.flush()
        second = math.floor(deps.now())
        state.route_factor = min(MAX_ROUTE_FACTOR, state.route_factor * SAMPLES_PER_SECOND / max(chosen, 1))
        state.requests, state.seconds, state.credit = state.requests / 2, state.seconds / 2, deps.random()
        chosen = 0
        -- While the daemon is down, half of the dict stays free for the counts of routes.
        if #samples > 0 and deps.dict:free_space() > deps.dict:capacity() / 2 then
            outbox.put(deps.dict, samples:get(), _M.QUEUE_KEY)
        end
        samples:reset()
    end

    return self
end

return _M

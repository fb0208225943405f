--- Enforces the concurrency limits of an upstream, across all nginx workers. There are two limits, and both are optional:
--   - The limit per peer (endpoint). With 3 peers and a limit of 10, the 31st concurrent request waits in a queue (queue.lua).
--   - The limit of the whole upstream. It acts as a circuit breaker: a request beyond it is rejected at once.
--
-- A request is "admitted" once it has passed both limits. The router calls enter() to admit a request, and the log phase calls leave().
-- Admission happens that early because code in nginx's balancer phase cannot wait.
local queue = require "headgate.upstream.queue"

local ceil, huge, max, min = math.ceil, math.huge, math.max, math.min

local _M = {}
local mt = { __index = _M }

-- The default queue timeout. It must match the default of Limits in gateway/model.
local DEFAULT_QUEUE_MS = 1000
-- Workers cannot wake each other. So the oldest waiting request of each worker polls for capacity,
-- and does so faster as it gets near the front of the queue.
local FAST_POLL_SECONDS, SLOW_POLL_SECONDS = 0.001, 0.01
-- The other waiting requests only check whether their client is still connected.
local CLIENT_POLL_SECONDS = 0.5
local MIN_RETRY_AFTER_SECONDS = 1

--- Create the admission control of one upstream.
-- @tparam table|nil runtime tracks the health and load of the upstream's peers (runtime.lua). It is nil only for the one placeholder
-- instance that all upstreams without limits share.
-- @tparam table deps
--   counters       counters in shared memory, to which each worker contributes its own count; see shared/counters.lua
--   dict           a shared dict, for the queue
--   now            function() returns monotonic seconds
--   semaphore      ngx.semaphore
--   client_closed  function() reports whether the current client has disconnected
--   defer          function(cleanup) runs cleanup when the request ends, and returns a function that runs it earlier
function _M.new(runtime, deps)
    return setmetatable({
        runtime = runtime, counters = deps.counters, now = deps.now, client_closed = deps.client_closed,
        defer = deps.defer,
        queue = queue.new(runtime and runtime.id or "", deps),
        running = 0, -- how many admitted requests of this worker have not ended yet
        bounded = false, -- whether any concurrency limit is configured
    }, mt)
end

--- Apply the limits that the daemon has pushed.
-- @tparam table limits
--   peer      the maximum number of requests in flight to each peer
--   requests  the maximum number of requests in flight to the whole upstream
--   queue     how many requests may wait
--   queueMs   how long a request may wait, in milliseconds
function _M:configure(limits)
    self.peer_limit = limits.peer
    self.upstream_limit = limits.requests
    self.queue_size = limits.queue or 0
    self.queue_timeout = (limits.queueMs or DEFAULT_QUEUE_MS) / 1000
    self.bounded = (limits.peer or limits.requests) ~= nil
end

--- Return the number of requests in flight to the upstream, summed over all workers.
local function total_in_flight(self)
    -- self.counter identifies the upstream's counter in shared memory. This file never sets it: runtime/members.lua does so while a limit
    -- is configured. Without that counter, only this worker's requests are known.
    local counter = self.counter
    return counter and self.counters:sum(counter) or self.running
end

--- Set the number of this worker's requests in flight, and publish it to the other workers.
local function set_running(self, n)
    self.running = n
    if self.counter then
        self.counters:set(self.counter, n)
    end
end

--- Return how many requests may be in flight.
local function capacity(self)
    local limit = self.upstream_limit or huge
    if not self.peer_limit then
        return limit
    end
    local runtime = self.runtime
    runtime:sync_health() -- learns which failing peers other workers have "ejected", that is, taken out of service for a while
    -- Suppose that the limit per peer is 10, two peers are available, and 7 requests are stuck on a third, ejected peer.
    -- total_in_flight() includes those 7. So the capacity is 2 * 10 + 7, which lets the available peers take their full 20.
    local available_peers = max(1, runtime.available_count) -- at least 1, so that requests are admitted even if no peer is available
    return min(limit, self.peer_limit * available_peers + runtime:load_of_unavailable())
end

--- Admit a request if there is capacity, without waiting and regardless of the queue.
-- @treturn boolean whether the request is admitted. If so, the caller must call leave() when the request ends.
function _M:try_enter()
    -- Count the request first and check afterwards, with a memory barrier in between. That way, two workers cannot both take the last
    -- free place.
    set_running(self, self.running + 1)
    self.counters:fence()
    if total_in_flight(self) <= capacity(self) then
        return true
    end
    set_running(self, self.running - 1)
    return false
end

--- Admit this worker's oldest waiting request if there is capacity for it and for all requests ahead of it.
-- @treturn boolean
-- @treturn number seconds after which to check again
local function try_admit_first_waiter(self)
    local total_capacity = capacity(self)
    -- Each waiting request has a ticket number, which gives the order of arrival across all workers. requests_ahead estimates how many
    -- requests wait in other workers and are older than our oldest one. oldest_ticket belongs to the oldest of those requests.
    local requests_ahead, oldest_ticket = self.queue:ahead()
    local free_capacity = total_capacity - total_in_flight(self)
    -- A stuck worker must not block the queue. So tell the queue which request could go ahead now; despite its name, yield_to() returns at
    -- once. If that request leaves the free capacity unused for half a second, ahead() stops counting the requests of its worker.
    local ticket_whose_turn_it_is = free_capacity > 0 and oldest_ticket or nil
    self.queue:yield_to(ticket_whose_turn_it_is)
    local admitted = false
    if requests_ahead < free_capacity then
        admitted = self:try_enter()
    end
    -- Poll less often while our turn is far away. With a capacity of 10 and 50 requests ahead, poll every 5 ms instead of every 1 ms.
    local slowdown = max(1, requests_ahead / total_capacity)
    return admitted, min(SLOW_POLL_SECONDS, FAST_POLL_SECONDS * slowdown)
end

--- Poll until the request's turn has come. `waiter` is its entry in the queue; queue.first is this worker's oldest entry.
-- @treturn string "admitted", "timeout" or "client closed"
local function wait_for_turn(self, waiter)
    while not self.client_closed() do
        local poll_seconds = CLIENT_POLL_SECONDS
        if self.queue.first == waiter then
            local admitted
            admitted, poll_seconds = try_admit_first_waiter(self)
            if admitted then
                return "admitted"
            end
        end
        local seconds_left = waiter.deadline - self.now()
        if seconds_left <= 0 then
            return "timeout"
        end
        -- Sleep until the next poll. When a request of this worker ends, leave() wakes the first waiter earlier.
        waiter.semaphore:wait(max(FAST_POLL_SECONDS, min(poll_seconds, seconds_left)))
    end
    return "client closed"
end

-- Wait in the queue, and return whether the request was admitted.
local function wait_in_queue(self)
    local waiter = self.queue:join(self.queue_size, self.now() + self.queue_timeout) -- nil if the queue is full
    local outcome = "full"
    if waiter then
        -- leave_queue() removes the waiter from the queue. If nginx aborts the request during the wait, that call is never reached, so
        -- defer() also runs the removal when the request ends.
        local leave_queue = self.defer(function() self.queue:remove(waiter) end)
        outcome = wait_for_turn(self, waiter)
        leave_queue()
    end
    if outcome == "full" or outcome == "timeout" then
        self.runtime:count_event("overflowed") -- the metric of requests that the queue has rejected
    end
    return outcome == "admitted"
end

--- Admit a request, now or after a wait in the queue. It may yield.
-- @treturn[1] boolean true: leave() must follow when the request has ended
-- @treturn[2] boolean false: the request gets 503
-- @treturn[2] number after how many seconds the client may try again
function _M:enter()
    local at_upstream_limit = self.upstream_limit and total_in_flight(self) >= self.upstream_limit
    if not at_upstream_limit then
        -- A new request must not overtake the waiting requests, so it is admitted only if there is capacity for all of them too.
        local waiting = self:waiting()
        local has_spare_capacity = waiting == 0 or total_in_flight(self) + waiting < capacity(self)
        local admitted = has_spare_capacity and self:try_enter()
        if admitted then
            return true
        end
    end
    -- The request was not admitted. It may wait only if the limit per peer has stopped it, because only that limit has a queue.
    -- If there is no limit per peer, other workers must have filled the whole upstream since at_upstream_limit was computed.
    local stopped_by_upstream_limit = at_upstream_limit or not self.peer_limit
    if stopped_by_upstream_limit then
        self.runtime:count_event("broken") -- the metric of requests that the circuit breaker has rejected
        return false, MIN_RETRY_AFTER_SECONDS
    end
    if wait_in_queue(self) then
        return true
    end
    return false, max(MIN_RETRY_AFTER_SECONDS, ceil(self.queue_timeout))
end

--- Release the capacity of an admitted request that has ended.
function _M:leave()
    set_running(self, self.running - 1)
    self.queue:wake()
end

--- Return the number of waiting requests, summed over all workers.
function _M:waiting()
    return self.queue:total()
end

return _M

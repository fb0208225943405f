--- Enforces the concurrency limits of an upstream, across all nginx workers. A request is admitted while the upstream's peers
-- (endpoints) together have capacity. Otherwise it waits in the queue (queue.lua) or is refused.
-- This runs while the request is routed, because code in nginx's balancer phase cannot wait.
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

--- Create the admission control of one upstream.
-- @tparam table|nil runtime the upstream's health and load (runtime.lua); nil for the one instance that upstreams without limits share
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
    self.per_peer = limits.peer
    self.max_requests = limits.requests
    self.queue_size = limits.queue or 0
    self.queue_timeout = (limits.queueMs or DEFAULT_QUEUE_MS) / 1000
    self.bounded = (limits.peer or limits.requests) ~= nil
end

--- Return the number of requests in flight to the upstream, summed over all workers.
local function total_in_flight(self)
    -- runtime/members.lua sets self.counter to a shared counter. Without one, only this worker's requests are known.
    local counter = self.counter
    return counter and self.counters:sum(counter) or self.running
end

local function set_running(self, n)
    self.running = n
    if self.counter then
        self.counters:set(self.counter, n)
    end
end

--- Return how many requests may be in flight. Requests that are stuck on an ejected peer do not reduce the healthy peers' capacity.
local function capacity(self)
    local limit = self.max_requests or huge
    if not self.per_peer then
        return limit
    end
    local runtime = self.runtime
    runtime:sync_health() -- applies the ejections that other workers have published
    -- runtime.open is the number of peers that accept new requests. load_of_unavailable() counts the requests in flight to all other
    -- peers. It is added because total_in_flight() includes those requests.
    return min(limit, self.per_peer * max(1, runtime.open) + runtime:load_of_unavailable())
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
local function take_turn(self)
    local limit = capacity(self)
    -- `ahead` estimates how many requests of other workers have waited longer. oldest_ticket identifies the first of them.
    local ahead, oldest_ticket = self.queue:ahead()
    local free = limit - total_in_flight(self)
    -- If capacity is free, tell the queue that this worker leaves it to that older request. If the older request does not take the
    -- capacity soon, the queue skips its worker, so that one stalled worker cannot block all others.
    self.queue:yield_to(free > 0 and oldest_ticket or nil)
    local admitted = false
    if ahead < free then
        admitted = self:try_enter()
    end
    local rounds_to_wait = max(1, ahead / limit) -- in each round, `limit` requests finish
    return admitted, min(SLOW_POLL_SECONDS, FAST_POLL_SECONDS * rounds_to_wait)
end

--- @treturn string "admitted", "timeout" or "client closed"
local function wait_for_turn(self, waiter)
    while not self.client_closed() do
        local poll_seconds = CLIENT_POLL_SECONDS
        if self.queue.first == waiter then
            local admitted
            admitted, poll_seconds = take_turn(self)
            if admitted then
                return "admitted"
            end
        end
        local seconds_left = waiter.deadline - self.now()
        if seconds_left <= 0 then
            return "timeout"
        end
        waiter.semaphore:wait(max(FAST_POLL_SECONDS, min(poll_seconds, seconds_left)))
    end
    return "client closed"
end

-- Wait until the request is admitted, and return whether it was. join() returns nil if the queue is full.
local function wait_in_queue(self)
    local waiter = self.queue:join(self.queue_size, self.now() + self.queue_timeout)
    local outcome = "full"
    if waiter then
        local leave_queue = self.defer(function() self.queue:remove(waiter) end)
        outcome = wait_for_turn(self, waiter)
        leave_queue()
    end
    if outcome == "full" or outcome == "timeout" then
        self.runtime:note("overflowed") -- the metric of requests that the queue has rejected
    end
    return outcome == "admitted"
end

--- Admit a request, now or after a wait in the queue. It may yield.
-- @treturn[1] boolean true: leave() must follow when the request has ended
-- @treturn[2] boolean false: the request gets 503
-- @treturn[2] number after how many seconds the client may try again
function _M:enter()
    local at_limit = self.max_requests and total_in_flight(self) >= self.max_requests
    if not at_limit then
        -- A new request never takes capacity that a waiting one needs.
        local waiting = self:waiting()
        local has_spare_capacity = waiting == 0 or total_in_flight(self) + waiting < capacity(self)
        local admitted = has_spare_capacity and self:try_enter()
        if admitted then
            return true
        end
    end
    -- Requests only queue for the limit per peer. The limit of the whole upstream acts as a circuit breaker, and rejects at once.
    if at_limit or not self.per_peer then
        self.runtime:note("broken") -- the metric of requests that the circuit breaker has rejected
        return false, 1
    end
    if wait_in_queue(self) then
        return true
    end
    return false, max(1, ceil(self.queue_timeout))
end

--- Release the capacity of an admitted request that has ended.
function _M:leave()
    set_running(self, self.running - 1)
    self.queue:wake()
end

--- How many requests wait, in all workers.
function _M:waiting()
    return self.queue:total()
end

return _M

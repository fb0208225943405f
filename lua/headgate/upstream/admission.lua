--- Enforces the concurrency limits of an upstream, across all nginx workers. There are two limits, and both are optional:
--   - The limit per peer (endpoint). With 3 peers and a limit of 10, the 31st concurrent request waits in a queue (queue.lua).
--   - The limit of the whole upstream. It acts as a circuit breaker: a request beyond it is rejected at once.
--
-- A request is "admitted" once it has passed both limits. Admission happens that early because code in nginx's balancer phase cannot wait.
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
-- A queue timeout may be minutes long, but many clients ignore a Retry-After above one minute.
local MIN_RETRY_AFTER_SECONDS, MAX_RETRY_AFTER_SECONDS = 1, 60

--- @tparam table|nil runtime tracks the health and load of the upstream's peers (runtime.lua). It is nil only for the one placeholder
-- instance that all upstreams without limits share.
function _M.new(runtime, deps)
    return setmetatable({
        runtime = runtime, counters = deps.counters, now = deps.now, client_closed = deps.client_closed,
        defer = deps.defer, refresh = deps.refresh, turns = deps.turns, runtimes = deps.runtimes, queued_uploads = deps.queued_uploads,
        queue = queue.new(runtime and runtime.id or "", deps),
        running = 0, -- how many admitted requests of this worker have not ended yet
        bounded = false, queue_size = 0,
    }, mt)
end

--- @tparam table limits
--   peer      the maximum number of requests in flight to each peer
--   requests  the maximum number of requests in flight to the whole upstream
--   queue     how many requests may wait
--   queueMs   how long a request may wait, in milliseconds
--   fair      true if the waiting clients take turns (turns.lua)
--   cancel    true if a request ends as soon as its client leaves
function _M:configure(limits)
    self.peer_limit = limits.peer
    self.upstream_limit = limits.requests
    self.queue_size = limits.queue or 0
    self.queue.is_fair = limits.fair == true
    self.queue_timeout = (limits.queueMs or DEFAULT_QUEUE_MS) / 1000
    self.bounded = (limits.peer or limits.requests) ~= nil
    self.waits_for_abandoned = self.bounded and not limits.cancel
end

local function total_in_flight(self)
    -- runtime/members.lua sets self.counter while a limit is configured. Without that counter, only this worker's requests are known.
    local counter = self.counter
    return counter and self.counters:sum(counter) or self.running
end

local function set_running(self, n)
    self.running = n
    if self.counter then
        self.counters:set(self.counter, n)
    end
end

local function capacity(self)
    local limit = self.upstream_limit or huge
    if not self.peer_limit then
        return limit
    end
    local runtime = self.runtime
    runtime:sync_health()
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
-- @treturn string|nil the outcome of the wait, if it is over
-- @treturn number seconds after which to check again
local function try_admit_first_waiter(self)
    local runtime = self.runtime
    -- A worker applies a push when a request needs the upstream, and no new request may come while these wait.
    local is_gone = self.refresh(runtime.id)
    if is_gone then
        return "gone"
    end
    -- Without any peer, the whole queue would fail at once. The only pod may be unready for a moment, or about to be replaced.
    if #runtime.ready + #runtime.draining == 0 then
        return nil, SLOW_POLL_SECONDS
    end
    local total_capacity = capacity(self)
    -- requests_ahead estimates how many requests wait in other workers and are older than our oldest one. oldest_ticket belongs to the
    -- oldest of those requests.
    local requests_ahead, oldest_ticket = self.queue:ahead()
    local free_capacity = total_capacity - total_in_flight(self)
    -- A stuck worker must not block the queue. So tell the queue which request could go ahead now; despite its name, yield_to() returns at
    -- once. If that request leaves the free capacity unused for half a second, ahead() stops counting the requests of its worker.
    local ticket_whose_turn_it_is = free_capacity > 0 and oldest_ticket or nil
    self.queue:yield_to(ticket_whose_turn_it_is)
    local admitted = requests_ahead < free_capacity and self:try_enter()
    -- Poll less often while our turn is far away.
    local slowdown = max(1, requests_ahead / total_capacity)
    return admitted and "admitted" or nil, min(SLOW_POLL_SECONDS, FAST_POLL_SECONDS * slowdown)
end

local function wait_for_turn(self, waiter)
    while not self.client_closed() do
        local poll_seconds = CLIENT_POLL_SECONDS
        if self.queue.first == waiter then
            local outcome
            outcome, poll_seconds = try_admit_first_waiter(self)
            if outcome then
                return outcome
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

local function deadline_of(self, r)
    return min(self.now() + self.queue_timeout, r and r.deadline or huge)
end

local function join_queue(self, r)
    local deadline = deadline_of(self, r)
    if self.queue.is_fair then
        return self.turns.join(self.queue, self.queue_size, deadline, r)
    end
    return self.queue:join(self.queue_size, deadline)
end

--- nginx may abort the request during the wait, so the removal also runs when the request ends. This function must have returned by then:
-- lua-nginx-module resets an aborted coroutine's stack, including the variables that closures still share with it.
-- @treturn function removes the waiter now
local function defer_removal(self, waiter)
    return self.defer(function()
        if waiter.client then -- A push may have changed the kind of queue since the request joined it.
            self.turns.leave(self.queue, waiter)
        end
        self.queued_uploads[waiter] = nil
        self.queue:remove(waiter)
    end)
end

--- Read the body while the request has its place, which release_slow_uploads() may take away meanwhile.
-- @treturn boolean whether the request still has its place
local function upload_in_queue(self, waiter, leave_queue, read_body)
    self.queued_uploads[waiter] = leave_queue
    local has_place = self.queue:set_aside(waiter, read_body)
    self.queued_uploads[waiter] = nil
    return has_place
end

--- No request holds a place for longer than the queue timeout without being ready for a peer. Otherwise a few uploads that trickle would
-- keep the queue full. Such an upload goes on, and arrives like a new request once it is complete.
-- @tparam table queued_uploads for each waiter of this worker that is reading its body, the function that takes it out of its queue
function _M.release_slow_uploads(queued_uploads, now)
    for waiter, leave_queue in pairs(queued_uploads) do
        if now >= waiter.deadline then
            leave_queue()
        end
    end
end

local function wait_in_queue(self, r, read_body)
    local waiter = join_queue(self, r)
    local outcome = "full"
    if waiter then
        local leave_queue = defer_removal(self, waiter)
        if read_body then
            if not upload_in_queue(self, waiter, leave_queue, read_body) then
                return self.runtimes[self.runtime.id] == self.runtime and "lost its place" or "gone"
            end
            waiter.deadline = deadline_of(self, r) -- The time of the upload is not spent waiting for a peer.
        end
        -- nginx may abort the request during the wait, so the reason for that has to be in place beforehand.
        self.runtime.registry.set_reason("client-gave-up")
        outcome = wait_for_turn(self, waiter)
        self.runtime.registry.set_reason("")
        waiter.is_admitted = outcome == "admitted"
        leave_queue()
        -- A push may have removed the limits meanwhile, and the log phase must still release this request.
        self.runtime:update_log_phase_needs()
    end
    if outcome == "full" or outcome == "timeout" then
        self.runtime:count_event("overflowed")
    end
    return outcome
end

--- Like enter(), but never wait, and count no rejection.
function _M:enter_at_once()
    -- A new request must not overtake the waiting requests, so it is admitted only if there is capacity for all of them too.
    local waiting = self:waiting()
    local has_spare_capacity = waiting == 0 or total_in_flight(self) + waiting - self.queue:count("uploading") < capacity(self)
    local admitted = has_spare_capacity and self:try_enter()
    return admitted
end

--- This may yield.
-- @tparam table|nil r the request object of the route's filters. r.deadline is when the route's request timeout ends, in monotonic seconds.
-- @tparam function|nil read_body is called if the request has to wait, once it has a place in the queue
-- @treturn[1] boolean true: leave() must follow when the request has ended
-- @treturn[2] boolean false: the request gets 503
-- @treturn[2] number after how many seconds the client may try again
-- @treturn[2] string|nil the failure reason, unless the upstream is just busy
function _M:enter(r, read_body)
    local at_upstream_limit = self.upstream_limit and total_in_flight(self) >= self.upstream_limit
    if not at_upstream_limit and self:enter_at_once() then
        return true
    end
    -- Only the limit per peer has a queue. If there is no limit per peer, other workers must have filled the whole upstream since
    -- at_upstream_limit was computed.
    local stopped_by_upstream_limit = at_upstream_limit or not self.peer_limit
    if stopped_by_upstream_limit then
        self.runtime:count_event("broken")
        return false, MIN_RETRY_AFTER_SECONDS
    end
    local outcome = wait_in_queue(self, r, read_body)
    if outcome == "admitted" then
        return true
    elseif outcome == "gone" then
        return false, MIN_RETRY_AFTER_SECONDS, "no-endpoints"
    elseif outcome == "client closed" then
        return false, MIN_RETRY_AFTER_SECONDS, "client-gave-up"
    elseif outcome == "lost its place" then
        local admitted, retry_after, reason = self:enter(r)
        self.runtime:update_log_phase_needs() -- A push may have removed the limits during the upload.
        return admitted, retry_after, reason
    end
    return false, min(MAX_RETRY_AFTER_SECONDS, max(MIN_RETRY_AFTER_SECONDS, ceil(self.queue_timeout)))
end

function _M:leave()
    set_running(self, self.running - 1)
    self.queue:wake()
end

function _M:waiting()
    return self.queue:total()
end

return _M

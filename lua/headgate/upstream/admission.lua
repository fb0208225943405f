--- Admits requests to an upstream with limits. The balancer cannot wait, so the router does. A
-- request is admitted while the peers together have capacity, waits in a short queue of this
-- worker, or is refused. The circuit breaker refuses at once.
local ceil, max, min = math.ceil, math.max, math.min

local _M = {}
local mt = { __index = _M }

-- Limits of gateway/model.
local DEFAULT_QUEUE_MS = 1000
-- A request that ends in this worker wakes a waiting one. Those of other workers are noticed by
-- polling.
local POLL_SECONDS = 0.01

--- @tparam table runtime see runtime.lua
-- @tparam table o counters, now, semaphore: ngx.semaphore
function _M.new(runtime, o)
    return setmetatable({
        runtime = runtime, counters = o.counters, now = o.now, semaphores = o.semaphore,
        running = 0, queued = 0, line = {}, bounded = false,
    }, mt)
end

--- Apply the pushed limits.
-- @tparam table limits {peer, queue, queueMs, requests}
function _M:configure(limits)
    self.per_peer, self.most = limits.peer, limits.requests
    self.places = limits.queue or 0
    self.seconds = (limits.queueMs or DEFAULT_QUEUE_MS) / 1000
    self.bounded = (limits.peer or limits.requests) ~= nil
end

--- Requests in flight to the upstream, of all workers.
local function total(self)
    local counter = self.counter
    return counter and self.counters:sum(counter) or self.running
end

local function set_running(self, n)
    self.running = n
    if self.counter then
        self.counters:set(self.counter, n)
    end
end

local function set_queued(self, n)
    self.queued = n
    if self.line.counter then
        self.counters:set(self.line.counter, n)
    end
end

--- Count a request, unless the total would exceed the bound.
local function try(self, bound)
    set_running(self, self.running + 1)
    self.counters:fence()
    if total(self) <= bound then
        return true
    end
    set_running(self, self.running - 1)
    return false
end

--- The capacity of all peers together.
local function room(self)
    self.runtime:look()
    return self.per_peer * max(1, self.runtime.open)
end

local function wait(self)
    self.semaphore = self.semaphore or self.semaphores.new(0)
    local deadline, most = self.now() + self.seconds, self.most or math.huge
    repeat
        -- A time-out is not a failure here: it is time to look again.
        self.semaphore:wait(max(0.001, min(POLL_SECONDS, deadline - self.now())))
        if try(self, min(most, room(self))) then
            return true
        end
    until self.now() >= deadline
    return false
end

local function wait_in_queue(self)
    if self.queued >= self.places then
        self.runtime:note("overflowed")
        return false
    end
    set_queued(self, self.queued + 1)
    local ok = wait(self)
    set_queued(self, self.queued - 1)
    if not ok then
        self.runtime:note("overflowed")
    end
    return ok
end

--- Let a request in, now or after a while. It may yield.
-- @treturn[1] boolean true: leave() must follow when it ended
-- @treturn[2] boolean false: 503
-- @treturn[2] number after how many seconds the client may try again
function _M:enter()
    local most = self.most
    if most and total(self) >= most then
        self.runtime:note("broken")
        return false, 1
    end
    if not self.per_peer then
        if try(self, most) then
            return true
        end
        self.runtime:note("broken")
        return false, 1
    end
    -- A new request never overtakes a waiting one.
    if self.queued == 0 and try(self, min(most or math.huge, room(self))) then
        return true
    end
    if wait_in_queue(self) then
        return true
    end
    return false, max(1, ceil(self.seconds))
end

--- A request that was let in ended.
function _M:leave()
    set_running(self, self.running - 1)
    if self.queued > 0 then
        self.semaphore:post(1)
    end
end

--- How many wait, in all workers.
function _M:waiting()
    local counter = self.line.counter
    return counter and self.counters:sum(counter) or self.queued
end

return _M

--- The request queue of one upstream: first come, first served, across all workers.
--
-- A waiting request draws a ticket number from a shared dict and stays in a list of its own worker.
-- Each worker publishes the length of that list and its oldest ticket in shared counters, from
-- which every worker can estimate how many requests are ahead of its own. If a worker dies, its
-- counters are cleared, and so its requests leave the queue.
local tally = require "headgate.shared.tally"

local max, min = math.max, math.min

local _M = {}
local mt = { __index = _M }

-- Tickets run from 1 to this number and then wrap around. 0 means that a worker has no ticket.
local TICKETS = 2 ^ 30
-- A request that does not use its turn for this long is skipped: its worker is probably stuck.
local STALL_SECONDS = 0.5

--- Create this worker's part of the queue.
-- @tparam string id the upstream's ID
-- @tparam table deps
--   counters   shared memory in which each worker writes its own part of every counter; see shared/counters.lua
--   dict       the shared dict from which tickets are drawn
--   now        function() returns monotonic seconds
--   semaphore  ngx.semaphore
-- @treturn table Its fields length and oldest each hold this worker's `value`, and the shared `counter` in which the value
--   is published. runtime/members.lua assigns these counters.
function _M.new(id, deps)
    return setmetatable({
        deps = deps,
        ticket_key = "ticket/" .. id,
        length = { value = 0 },
        oldest = { value = 0 },
        -- While requests wait in this worker, the fields first and last are the ends of their doubly linked list.
    }, mt)
end

-- Set self.length or self.oldest, and copy the value to its shared counter.
local function publish(self, field, value)
    field.value = value
    if field.counter then
        self.deps.counters:set(field.counter, value)
    end
end

--- How many tickets were drawn from `earlier` to `later`; negative if their order is the reverse.
-- Tickets wrap around, so the difference is mapped into the range from -TICKETS/2 to TICKETS/2. For example, distance(7, 10) is 3,
-- distance(10, 7) is -3, and distance(TICKETS, 2) is 2.
local function distance(earlier, later)
    return (later - earlier + TICKETS / 2) % TICKETS - TICKETS / 2
end

--- How many requests wait in all workers together.
function _M:total()
    local counter = self.length.counter
    return counter and self.deps.counters:sum(counter) or self.length.value
end

--- Add a request to the end of the queue, unless `limit` requests are waiting already.
-- @treturn table|nil the waiter, with ticket, deadline and semaphore
function _M:join(limit, deadline)
    if self:total() >= limit then
        return nil
    end
    -- Count first and check again, because another worker may be adding a request right now.
    publish(self, self.length, self.length.value + 1)
    self.deps.counters:fence() -- a memory barrier, so that other workers see the new length
    if self:total() > limit then
        publish(self, self.length, self.length.value - 1)
        return nil
    end
    -- tally() increments the shared ticket number. If the dict is full, all tickets are equal, and only each worker's own order is kept.
    local tickets_drawn = tally(self.deps.dict, self.ticket_key) or 0
    local waiter = {
        ticket = tickets_drawn % TICKETS + 1,
        deadline = deadline,
        semaphore = self.deps.semaphore.new(0),
        previous = self.last,
    }
    if self.last then
        self.last.next = waiter
    else
        self.first = waiter
        publish(self, self.oldest, waiter.ticket)
    end
    self.last = waiter
    return waiter
end

--- Make the oldest request of this worker check whether it may go on.
function _M:wake()
    if self.first then
        self.first.semaphore:post(1)
    end
end

--- Take a request out of the queue, wherever it stands.
function _M:remove(waiter)
    if waiter.next then
        waiter.next.previous = waiter.previous
    else
        self.last = waiter.previous
    end
    if waiter.previous then
        waiter.previous.next = waiter.next
    else
        self.first = waiter.next
        publish(self, self.oldest, self.first and self.first.ticket or 0)
        self:wake()
    end
    publish(self, self.length, self.length.value - 1)
end

--- Estimate how many requests of other workers are ahead of this worker's oldest one. The estimate
-- is never too low, and it is 0 for the oldest request of the host. For example, our oldest ticket is 10, and another worker has five
-- requests, starting with ticket 7. At most three of them are ahead.
-- @treturn number
-- @treturn number|nil the oldest ticket among them
function _M:ahead()
    local counters = self.deps.counters
    if not (self.oldest.counter and self.length.counter) then -- without shared counters, no other worker is visible
        return 0
    end
    local requests, widest_gap = 0, 0
    local oldest, still_stalled
    -- Each slot belongs to one worker. `gap` is positive if that worker's oldest ticket is older than this worker's.
    for slot = 0, counters:slots() - 1 do
        local ticket = counters:part(self.oldest.counter, slot)
        local gap = ticket ~= 0 and distance(ticket, self.first.ticket) or 0
        -- self.stalled_ticket has not used its turn for STALL_SECONDS. Skip a worker whose oldest ticket is that ticket or an even older
        -- one, because the worker is stuck. For any other worker with an older ticket, assume that all its waiting requests are ahead.
        if gap > 0 and self.stalled_ticket and distance(ticket, self.stalled_ticket) >= 0 then
            still_stalled = self.stalled_ticket
        elseif gap > 0 then
            requests = requests + counters:part(self.length.counter, slot)
            if gap > widest_gap then
                oldest = ticket
            end
            widest_gap = max(widest_gap, gap)
        end
    end
    self.stalled_ticket = still_stalled -- nil once the stuck worker has moved on
    -- No more requests can be ahead than tickets were drawn since the oldest one.
    return min(requests, widest_gap), oldest
end

--- Record that this worker leaves free capacity to an older ticket of another worker. Pass nil if it does not.
-- If the same ticket stays unused for STALL_SECONDS, ahead() stops counting that worker's requests.
function _M:yield_to(ticket)
    local now = self.deps.now()
    if ticket ~= self.yielding_to then
        self.yielding_to = ticket
        self.yielding_since = now
    elseif ticket and now - self.yielding_since >= STALL_SECONDS then
        self.stalled_ticket = ticket
    end
end

return _M

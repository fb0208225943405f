--- The request queue of one upstream: first come, first served, across all workers.
--
-- A waiting request draws a ticket number from a shared dict, and stays in a list of its own worker. Each worker publishes the length of
-- its list and its oldest ticket in shared counters. From these, every worker can estimate how many requests are ahead of its own.
-- If a worker dies, its counters are cleared, and so its requests leave the queue.
local increment = require "headgate.shared.tally"

local max, min = math.max, math.min

local _M = {}
local mt = { __index = _M }

-- Tickets run from 1 to this number and then wrap around.
local TICKETS = 2 ^ 30
-- A worker publishes this as its oldest ticket if none of its requests are waiting.
local NO_TICKET = 0
-- A request that does not use its turn for this long is skipped: its worker is probably stuck.
local STALL_SECONDS = 0.5

--- The prefix of the dict key from which an upstream's tickets are drawn. The key exists once a request has waited.
_M.TICKET_PREFIX = "ticket/"

function _M.new(id, deps)
    return setmetatable({
        deps = deps,
        ticket_key = _M.TICKET_PREFIX .. id,
        -- The two numbers that this worker publishes: how many of its requests wait, and the oldest ticket among them. Each number is
        -- wrapped in a table, so that runtime/members.lua can add the field `counter`: the shared counter that publish() writes to.
        length = { value = 0 },
        oldest = { value = NO_TICKET },
        -- While requests wait in this worker, the fields first and last are the ends of their doubly linked list.
    }, mt)
end

local function publish(self, field, value)
    field.value = value
    if field.counter then
        self.deps.counters:set(field.counter, value)
    end
end

--- How many tickets were drawn from `earlier` to `later`; negative if their order is the reverse. Tickets wrap around, so the difference is
-- mapped into the range from -TICKETS/2 to TICKETS/2.
local function distance(earlier, later)
    return (later - earlier + TICKETS / 2) % TICKETS - TICKETS / 2
end

function _M:total()
    local counter = self.length.counter
    return counter and self.deps.counters:sum(counter) or self.length.value
end

--- @treturn table|nil the waiter, with ticket, deadline and semaphore
function _M:join(limit, deadline)
    if self:total() >= limit then
        return nil
    end
    -- Another worker may be adding a request at the same moment. So publish the new length first, and then check the limit again.
    publish(self, self.length, self.length.value + 1)
    self.deps.counters:fence()
    if self:total() > limit then
        publish(self, self.length, self.length.value - 1)
        return nil
    end
    -- increment fails if the dict is full. All tickets are then equal, and only the order within each worker is kept.
    local tickets_drawn = increment(self.deps.dict, self.ticket_key) or 0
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

function _M:wake()
    if self.first then
        self.first.semaphore:post(1)
    end
end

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
        publish(self, self.oldest, self.first and self.first.ticket or NO_TICKET)
        self:wake()
    end
    publish(self, self.length, self.length.value - 1)
end

--- Estimate how many requests of other workers are ahead of this worker's oldest request. There are two upper bounds, and the result is
-- the smaller one. For example, this worker's oldest ticket is 10, and the only other worker has five requests, starting with ticket 7:
--   - At most five requests are ahead, because only five wait in workers that have an older ticket (requests_in_older_workers).
--   - At most three are ahead, because only the tickets 7, 8 and 9 come before 10 (widest_gap).
-- @treturn number the estimate; it is 0 if this worker has the oldest request of all
-- @treturn number|nil the oldest ticket that is ahead
function _M:ahead()
    local counters = self.deps.counters
    if not (self.oldest.counter and self.length.counter) then -- without shared counters, no other worker is visible
        return 0
    end
    local requests_in_older_workers, widest_gap = 0, 0
    local oldest_ticket
    local still_stalled_ticket
    for slot = 0, counters:slots() - 1 do
        local their_oldest_ticket = counters:part(self.oldest.counter, slot)
        local gap = their_oldest_ticket ~= NO_TICKET and distance(their_oldest_ticket, self.first.ticket) or 0
        if gap > 0 then
            -- self.stalled_ticket is a ticket that has not used its turn, or nil; yield_to() sets it. A worker that still has this ticket,
            -- or an even older one, is stuck. The requests of a stuck worker do not count as being ahead.
            local is_stuck = self.stalled_ticket and distance(their_oldest_ticket, self.stalled_ticket) >= 0
            if is_stuck then
                still_stalled_ticket = self.stalled_ticket
            else
                requests_in_older_workers = requests_in_older_workers + counters:part(self.length.counter, slot)
                if gap > widest_gap then
                    oldest_ticket = their_oldest_ticket
                end
                widest_gap = max(widest_gap, gap)
            end
        end
    end
    self.stalled_ticket = still_stalled_ticket
    return min(requests_in_older_workers, widest_gap), oldest_ticket
end

--- Detect a stuck worker, by timing how long this worker lets the same ticket of another worker go first. It does not sleep or yield the
-- coroutine. Call it each time that this worker's oldest request checks whether it is its turn.
-- @tparam number|nil ticket nil if the upstream has no room, or if no other worker has an older ticket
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

--- The request queue of one upstream, across all workers. The lowest ticket is served first.
--
-- A waiting request draws a ticket number from a shared dict, and stays in a heap of its own worker. Each worker publishes how many
-- requests it holds, and its "oldest" ticket, which is the lowest. From these, every worker can estimate how many requests are ahead of its
-- own. If a worker dies, its counters are cleared, and so its requests leave the queue.
local heap = require "headgate.upstream.ticket_heap"
local increment = require "headgate.shared.tally"

local max, min = math.max, math.min

local _M = {}
local mt = { __index = _M }

-- Published tickets run from 1 to this number and then wrap around.
local TICKETS = 2 ^ 30
-- A worker publishes this as its oldest ticket if none of its requests are waiting.
local NO_TICKET = 0
-- A request that does not use its turn for this long is skipped: its worker is probably stuck.
local STALL_SECONDS = 0.5
-- The dict key of the tickets expires this long after the last worker has renewed it. That exceeds the longest queue timeout.
local TICKET_KEY_SECONDS = 900

--- The prefix of the dict key from which an upstream's tickets are drawn. The key exists once a request has waited.
_M.TICKET_PREFIX = "ticket/"

function _M.new(id, deps)
    return setmetatable({
        deps = deps,
        ticket_key = _M.TICKET_PREFIX .. id,
        -- The numbers that this worker publishes. Each is wrapped in a table, so that runtime/members.lua can add the field `counter`: the
        -- shared counter that publish() writes to.
        length = { value = 0 },
        oldest = { value = NO_TICKET },
        uploading = { value = 0 }, -- how many requests have a place, but are set aside until their body has arrived
        newcomers = { value = 0 }, -- how many requests have joined a fair queue as the only one of their client
        waiters = {}, -- a heap; the field `first` is its top
        arrivals = 0,
        is_fair = false,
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

local function wrap(ticket)
    return ticket % TICKETS + 1
end

--- Return the sum over all workers of a published number, such as "length".
function _M:count(name)
    local counter = self[name].counter
    return counter and self.deps.counters:sum(counter) or self[name].value
end

function _M:add(name, change)
    publish(self, self[name], self[name].value + change)
end

function _M:total()
    return self:count("length")
end

function _M:wake()
    if self.first then
        self.first.semaphore:post(1)
    end
end

local function update_first(self)
    local first = self.waiters[1]
    if first ~= self.first then
        self.first = first
        publish(self, self.oldest, first and wrap(first.ticket) or NO_TICKET)
    end
end

local function line_up(self, waiter)
    heap.insert(self.waiters, waiter)
    update_first(self)
end

local function step_out(self, waiter)
    local was_first = waiter == self.first
    heap.remove(self.waiters, waiter)
    update_first(self)
    if was_first then
        self:wake()
    end
end

--- Keep the dict key of the tickets, if it exists. Call this at least every ten minutes while the upstream exists.
function _M:renew()
    self.deps.dict:expire(self.ticket_key, TICKET_KEY_SECONDS)
end

--- @tparam function|nil choose_ticket function(drawn) returns the ticket to use, which must not be lower
-- @treturn table|nil the waiter, with ticket, deadline and semaphore
function _M:join(limit, deadline, choose_ticket)
    if self:total() >= limit then
        return nil
    end
    -- Another worker may be adding a request at the same moment. So publish the new length first, and then check the limit again.
    self:add("length", 1)
    self.deps.counters:fence()
    if self:total() > limit then
        self:add("length", -1)
        return nil
    end
    -- increment fails if the dict is full. All tickets are then equal, and only the order within each worker is kept.
    local drawn = increment(self.deps.dict, self.ticket_key, TICKET_KEY_SECONDS) or 0
    self:renew()
    self.arrivals = self.arrivals + 1
    local waiter = {
        ticket = choose_ticket and choose_ticket(drawn) or drawn, arrival = self.arrivals,
        deadline = deadline, semaphore = self.deps.semaphore.new(0),
    }
    line_up(self, waiter)
    return waiter
end

--- Let later requests draw tickets above this one. An increment that another worker makes meanwhile is lost, which only causes a tie.
function _M:skip_to(ticket)
    local dict = self.deps.dict
    if ticket > (dict:get(self.ticket_key) or 0) then
        dict:safe_set(self.ticket_key, ticket, TICKET_KEY_SECONDS)
    end
end

--- Let all other requests pass while upload() runs. The waiter keeps its place and its ticket.
-- @treturn boolean false if the waiter was removed meanwhile
function _M:set_aside(waiter, upload)
    step_out(self, waiter)
    self:add("uploading", 1)
    upload() -- If the request ends in here, only remove() follows.
    if waiter.is_removed then
        return false
    end
    self:add("uploading", -1)
    line_up(self, waiter)
    return true
end

function _M:remove(waiter)
    waiter.is_removed = true
    if waiter.position then
        step_out(self, waiter)
    else
        self:add("uploading", -1)
    end
    self:add("length", -1)
end

--- Estimate how many requests of other workers are ahead of this worker's oldest request. There are two upper bounds, and the result is
-- the smaller one. For example, this worker's oldest ticket is 10, and the only other worker has five requests, starting with ticket 7:
--   - At most five requests are ahead, because only five wait in workers that have an older ticket (requests_in_older_workers).
--   - At most three are ahead, because only the tickets 7, 8 and 9 come before 10 (widest_gap).
-- A fair queue leaves wide gaps between its tickets, so both bounds would be far too high, and free pods would wait for one worker after
-- another. There, each of those workers counts as one request.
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
        local gap = their_oldest_ticket ~= NO_TICKET and distance(their_oldest_ticket, self.oldest.value) or 0
        if gap > 0 then
            -- self.stalled_ticket is a ticket that has not used its turn, or nil; yield_to() sets it. A worker that still has this ticket,
            -- or an even older one, is stuck. The requests of a stuck worker do not count as being ahead.
            local is_stuck = self.stalled_ticket and distance(their_oldest_ticket, self.stalled_ticket) >= 0
            if is_stuck then
                still_stalled_ticket = self.stalled_ticket
            else
                local their_requests = self.is_fair and 1 or counters:part(self.length.counter, slot)
                requests_in_older_workers = requests_in_older_workers + their_requests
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

--- Queues updates of rate limits, quotas and sessions for the other edge hosts. The daemon fetches the queue and sends it to them.
-- Each worker batches its counts for 50 ms, so that a request only costs one table update.
--
-- records.put(buffer, kind, key, text, a, b) appends a binary record; the meaning of the text and of the numbers a and b depends on the
-- kind. The module `outbox` implements the queue in a shared dict.
local buffer = require "string.buffer"
local outbox = require "headgate.telemetry.outbox"
local records = require "headgate.group.records"

local ceil = math.ceil

local _M = {}
local mt = { __index = _M }

local BATCH_SECONDS = 0.05
local MAX_BATCH_KEYS = 512
-- The queue leaves this much of the shared dict free, because the TLS session ticket keys are stored there too.
local RESERVED_BYTES = 1024 * 1024
-- A record must fit into one message between hosts.
local MAX_VALUE_BYTES = 16 * 1024

--- If the shared dict is new, queue a START record to tell the daemon that nginx has started with empty counters.
-- Call this in nginx's master process.
function _M.prepare(dict)
    local is_new = dict:safe_add("started", true)
    if is_new then
        outbox.prepare(dict)
        -- A START record needs only its kind.
        local start_record = records.put(buffer.new(), records.START, "", "", 0, 0)
        outbox.put(dict, start_record:get())
    end
end

--- Create the sender of a worker.
-- @tparam table deps
--   dict    the shared dict that holds the queue
--   quotas  stores each host's quota counts on disk (quotas.lua); may be nil
--   later   function(seconds, callback) starts a timer; see shared/timers.lua
--   now     function() returns Unix seconds
function _M.new(deps)
    local self = setmetatable({
        dict = deps.dict, quotas = deps.quotas, later = deps.later, now = deps.now, out = buffer.new(),
        rates = {}, counts = {}, -- the current batch: the changes of rate limits and the counts of quotas, by key
        batch_size = 0, -- the number of keys in both tables
    }, mt)
    function self.on_timer() self:flush() end
    return self
end

-- Move the encoded records to the queue. If the dict is nearly full, discard them and count the loss.
local function enqueue_buffer(self)
    local item = self.out:get()
    if item == "" then
        return
    elseif self.dict:free_space() > RESERVED_BYTES then
        outbox.put(self.dict, item)
    else
        outbox.drop(self.dict)
    end
end

--- Encode the current batch as records, and queue them.
function _M:flush()
    if self.batch_size == 0 then
        return
    end
    local rates, counts, out = self.rates, self.counts, self.out
    self.rates, self.counts = {}, {}
    self.batch_size = 0
    for key, rate in pairs(rates) do
        if rate.cost > 0 then
            -- The record carries the cost in microseconds, but the depth in milliseconds. See _M:rate.
            records.put(out, records.RATE, key, rate.namespace, ceil(rate.cost),
                ceil(rate.depth / 1000))
        end
    end
    -- The "origin" is the random ID under which this host reports its counts. If it cannot be created, they are not sent.
    local origin = next(counts) and self.quotas:ensure_origin()
    for key, quota in pairs(counts) do
        if origin and quota.count > 0 then
            local file = quota.name .. "." .. origin
            -- Keep a copy on disk, from which a host that missed the record can fetch it later.
            self.quotas:store(file, key, quota.count, quota.ends, self.now())
            records.put(out, records.QUOTA, key, file, quota.count, quota.ends)
        end
    end
    enqueue_buffer(self)
end

--- Add a key to the batch. The first key starts the flush timer. The batch is flushed immediately if it is full,
-- or if the timer cannot be started, as in a worker that is shutting down.
local function add_to_batch(self, batch, key, entry)
    batch[key] = entry
    self.batch_size = self.batch_size + 1
    if self.batch_size >= MAX_BATCH_KEYS then
        self:flush()
    elseif self.batch_size == 1 then
        local timer_started = self.later(BATCH_SECONDS, self.on_timer)
        if not timer_started then
            self:flush()
        end
    end
end

--- Record that the level of a rate limit's leaky bucket has changed by `cost`, which may be negative. `depth` is the bucket's capacity.
-- Both are measured in microseconds of draining time: at 10 requests per second, one request costs 100,000.
function _M:rate(key, cost, depth, namespace)
    local rate = self.rates[key]
    if rate then
        rate.cost = rate.cost + cost
    else
        add_to_batch(self, self.rates, key, { cost = cost, depth = depth, namespace = namespace })
    end
end

--- Record this host's current count for a quota.
-- @tparam string name the name of the quota file
-- @tparam string key the counter's key, which is the same on all hosts
-- @tparam number period_end the end of the quota period, in Unix seconds
function _M:quota(name, key, count, period_end)
    local quota = self.counts[key]
    if quota then
        quota.count = count
    else
        add_to_batch(self, self.counts, key, { name = name, count = count, ends = period_end })
    end
end

--- Replicate an entry of a shared dict to the other hosts, with a TTL in seconds. Delivery is not guaranteed.
-- @tparam string kind "TICKET_KEY", "LOGIN" or "BINDING"
-- @tparam string value
function _M:copy(kind, key, value, seconds)
    if #value <= MAX_VALUE_BYTES then
        records.put(self.out, records[kind], key, value, ceil(seconds), 0)
        enqueue_buffer(self)
    end
end

return _M

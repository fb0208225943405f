--- Queues what the other hosts of the group are to know, for the daemon to fetch. A worker adds up
-- its counts for a moment, so that a request costs no more than an entry in a table.
local buffer = require "string.buffer"
local outbox = require "headgate.telemetry.outbox"
local records = require "headgate.group.records"

local ceil = math.ceil

local _M = {}
local mt = { __index = _M }

local GATHER_SECONDS, MOST_GATHERED = 0.05, 512
-- The keys of session tickets are in the same dict, and must find room.
local RESERVE = 1024 * 1024
-- A record must fit into one message between hosts.
local MAX_VALUE_BYTES = 16 * 1024

--- Tell the daemon if the dict is new. In the master.
function _M.prepare(dict)
    if dict:safe_add("started", true) then
        outbox.prepare(dict)
        outbox.put(dict, records.put(buffer.new(), records.START, "", "", 0, 0):get())
    end
end

--- @tparam table o dict; quotas: see quotas.lua, or nil; later: see shared/timers.lua;
--   now: Unix seconds
function _M.new(o)
    local self = setmetatable({
        dict = o.dict, quotas = o.quotas, later = o.later, now = o.now, out = buffer.new(),
        rates = {}, counts = {}, gathered = 0,
    }, mt)
    function self.on_timer() self:flush() end
    return self
end

local function queue(self)
    local item = self.out:get()
    if item == "" then
        return
    elseif self.dict:free_space() > RESERVE then
        outbox.put(self.dict, item)
    else
        outbox.drop(self.dict)
    end
end

--- Queue what has been gathered.
function _M:flush()
    if self.gathered == 0 then
        return
    end
    local rates, counts, out = self.rates, self.counts, self.out
    self.rates, self.counts, self.gathered = {}, {}, 0
    for key, rate in pairs(rates) do
        if rate.cost > 0 then
            records.put(out, records.RATE, key, rate.namespace, ceil(rate.cost),
                ceil(rate.depth / 1000))
        end
    end
    local origin = next(counts) and self.quotas:ensure_origin()
    for key, quota in pairs(origin and counts or {}) do
        if quota.count > 0 then
            local file = quota.name .. "." .. origin
            self.quotas:store(file, key, quota.count, quota.ends, self.now())
            records.put(out, records.QUOTA, key, file, quota.count, quota.ends)
        end
    end
    queue(self)
end

--- Add a key to a table of this moment. A worker that is leaving gets no timer.
local function gather(self, into, key, entry)
    into[key], self.gathered = entry, self.gathered + 1
    if self.gathered >= MOST_GATHERED
        or self.gathered == 1 and not self.later(GATHER_SECONDS, self.on_timer) then
        self:flush()
    end
end

--- Note that a bucket of pdk/rate.lua has risen or fallen by some microseconds.
function _M:rate(key, cost, depth, namespace)
    local rate = self.rates[key]
    if rate then
        rate.cost = rate.cost + cost
    else
        gather(self, self.rates, key, { cost = cost, depth = depth, namespace = namespace })
    end
end

--- Note the count of this host.
-- @tparam string name of its file
-- @tparam string key of quotas:key()
function _M:quota(name, key, count, ends)
    local quota = self.counts[key]
    if quota then
        quota.count = count
    else
        gather(self, self.counts, key, { name = name, count = count, ends = ends })
    end
end

--- Have the other hosts store an entry of a shared dict, if they hear of it.
-- @tparam string kind "TICKET_KEY", "LOGIN" or "BINDING"
-- @tparam string value
function _M:copy(kind, key, value, seconds)
    if #value <= MAX_VALUE_BYTES then
        records.put(self.out, records[kind], key, value, ceil(seconds), 0)
        queue(self)
    end
end

return _M

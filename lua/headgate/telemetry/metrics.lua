--- Collects the request metrics of routes and upstreams. The counts of a route are kept in two places:
--   1. In the log phase, a worker counts the request in an "entry", a Lua table that only this worker sees.
--   2. Once a second, the worker flushes the entry: it adds the counts to the route's "series", a C struct in a shared dict.
-- So a counter never decreases, and a killed worker loses at most one second of counts. Clients cannot inflate the metrics:
-- hostnames come from routes, methods come from a fixed list, and each route has a limit on statuses.
--
-- Besides the series, the dict has these keys:
--   lock                    the number of the worker that is adding its counts
--   sweeping                exists for a minute after a worker has started to remove the series of deleted routes
local new_table = require "table.new"

local series_label = require "headgate.telemetry.series_label"
local series_store = require "headgate.telemetry.series_store"
local worker_census = require "headgate.telemetry.worker_census"

local match, tonumber = string.match, tonumber
local ipairs, pairs = ipairs, pairs

local _M = {}
local mt = { __index = _M }

-- The log phase reads these as upvalues, which LuaJIT compiles to constants.
local RECEIVED_SLOT, SENT_SLOT = series_store.RECEIVED_SLOT, series_store.SENT_SLOT
local DURATION_SLOT, UPSTREAM_TIME_SLOT = series_store.DURATION_SLOT, series_store.UPSTREAM_TIME_SLOT
local ROUTE_SLOTS, CODES_PER_STATUS = series_store.ROUTE_SLOTS, series_store.CODES_PER_STATUS
local bucket_of = series_store.bucket

-- The number of named fields in an entry: label, is_dirty, requests, codes, failures, failed_tries and has_open_answer.
local ENTRY_FIELDS = 7
local SWITCHING_PROTOCOLS = 101
local FIRST_STATUS, FIRST_ERROR_STATUS = 100, 400
-- A pod that rejects a request works.
local CLIENT_ERRORS_OF_PODS = { ["application-400"] = true, ["application-4xx"] = true }
local LOCK_SECONDS = 1
-- The most attempts to take that lock. They are a millisecond apart, so they outlast the lock of a dead worker.
local LOCK_ATTEMPTS = 2000
local ENTRIES_PER_YIELD = 100
local SWEEP_SECONDS = 60
-- The pool of unused entries is emptied after this many flushes. Otherwise it would stay as large as in the busiest second.
local FLUSHES_PER_POOL_RESET = 600

local method_number = {}
for i, name in ipairs(series_store.METHODS) do
    method_number[name] = i
end
local OTHER_METHOD = #series_store.METHODS

--- The worker sets the field pid when it starts.
-- @tparam table deps
--   dict: the shared metrics dict
--   get, numbers: read nginx variables as strings and as numbers
--   fields: reads values directly from nginx's request struct. Its functions may return nil, and the nginx variable is then used.
--   handover: the router's results for the current request. label() returns the label of its route, and place() returns a number that
--     identifies the request.
--   now: returns the wall-clock time
--   age: returns the seconds since the current request began
--   yield: lets other requests run
--   block: stalls the whole worker for a millisecond, in phases that cannot yield
--   peers: provides the counters of upstreams, or nil
--   exists: function(label), reports whether the route or upstream is still configured
--   traffic: gets a copy of the flushed counts, and sends it to the daemon for the dashboard (traffic.lua); may be nil
--   clients: samples the requests (client_samples.lua); may be nil
--   on_retries: function(upstream_id, count, early_timeouts), gets the retries since the last flush; may be nil
function _M.new(deps)
    return setmetatable({
        dict = deps.dict, get = deps.get, get_integer = deps.numbers.get_integer, get_seconds = deps.numbers.get_seconds,
        is_set = deps.numbers.is_non_empty, handover = deps.handover, now = deps.now, age = deps.age,
        bytes_sent = deps.fields.bytes_sent, response_time = deps.fields.response_time,
        yield = deps.yield, block = deps.block, peers = deps.peers, exists = deps.exists, traffic = deps.traffic,
        clients = deps.clients, on_retries = deps.on_retries,
        entries = {},
        entry_pool = {},
        dirty_entries = {}, dirty_count = 0,
        spare_list = {}, -- an empty list, which each flush swaps with dirty_entries
        open_upgrades = 0, upgraded = {}, -- the number of open WebSockets and the like, and the set of their request keys
        flushes = 0, exiting = false,
    }, mt)
end

--- Create the keys that must exist even when the dict is full. The master process calls this.
function _M.prepare(dict)
    -- A new format empties the dict, but the old workers keep their numbers.
    local highest_worker_number = worker_census.highest_number(dict)
    series_store.prepare(dict)
    worker_census.prepare(dict, highest_worker_number)
end

--- An entry's array part holds the counters by slot, and `codes` holds the number of requests for each code.
local function new_entry(slots)
    local entry = new_table(slots, ENTRY_FIELDS)
    entry.codes = {}
    entry.is_dirty = false
    entry.requests = 0
    entry.label = ""
    for i = 1, slots do
        entry[i] = 0
    end
    return entry
end

--- Entries are pooled, because permanent entries for 10,000 hosts would take 6 MiB per worker.
local function acquire_entry(self, label)
    local entry_pool = self.entry_pool
    local n = #entry_pool
    local entry = entry_pool[n]
    if entry then
        entry_pool[n] = nil
    else
        entry = new_entry(ROUTE_SLOTS)
    end
    entry.label = label
    self.entries[label] = entry
    return entry
end

local function recycle(self, entry)
    if self.entries[entry.label] ~= entry then
        return -- another flush has recycled it while this one was suspended
    end
    self.entries[entry.label] = nil
    -- The entries of upstreams have fewer slots, and cannot be pooled.
    if #entry == ROUTE_SLOTS then
        self.entry_pool[#self.entry_pool + 1] = entry
    end
end

local function mark_dirty(self, entry)
    if not entry.is_dirty then
        entry.is_dirty = true
        local n = self.dirty_count + 1
        self.dirty_count = n
        self.dirty_entries[n] = entry
    end
end

--- After retries, nginx's variable is a list like "0.001, 0.002 : 0.003".
local function last_upstream_time(self)
    -- Try the cheapest source first: nginx's struct, then the variable as a single number, and finally the list.
    local seconds = self.response_time() or self.get_seconds("upstream_response_time")
    if seconds then
        return seconds
    end
    local times_of_all_tries = self.get("upstream_response_time")
    return times_of_all_tries and tonumber(match(times_of_all_tries, "([%d.]+)%s*$") or "")
end

--- Call this when a request is first sent to a backend. It counts open protocol upgrades, such as WebSockets.
function _M:track_upgrade()
    if self.is_set("headgate_upgrade") then
        local request_key = self.handover.place()
        self.upgraded[request_key] = true
        self.open_upgrades = self.open_upgrades + 1
    end
end

local function untrack_upgrade(self)
    local request_key = self.handover.place()
    if self.upgraded[request_key] then
        self.upgraded[request_key] = nil
        self.open_upgrades = self.open_upgrades - 1
    end
end

--- A response counts as an answer from its headers on, even if it is cut off later.
local function count_failure(entry, status, reason, upstream_seconds)
    entry.failures = entry.failures or {}
    entry.failures[reason] = (entry.failures[reason] or 0) + 1
    local is_answer = status >= FIRST_STATUS and status < FIRST_ERROR_STATUS or CLIENT_ERRORS_OF_PODS[reason]
    if upstream_seconds and not is_answer then
        entry.failed_tries = (entry.failed_tries or 0) + 1
    end
end

--- Note that a pod has answered a request that is still open. A stream may not reach the log phase for hours.
function _M:note_open_answer(label)
    local entry = self.entries[label] or acquire_entry(self, label)
    mark_dirty(self, entry)
    entry.has_open_answer = true
end

--- Call this in the log phase.
function _M:count(status, reason)
    local get, get_integer = self.get, self.get_integer
    local label = self.handover.label() or ""
    local entry = self.entries[label] or acquire_entry(self, label)
    mark_dirty(self, entry)
    local codes = entry.codes
    local code = status * CODES_PER_STATUS + (method_number[get("request_method")] or OTHER_METHOD)
    codes[code] = (codes[code] or 0) + 1
    entry[RECEIVED_SLOT] = entry[RECEIVED_SLOT] + (get_integer("request_length") or 0)
    entry[SENT_SLOT] = entry[SENT_SLOT] + (self.bytes_sent() or get_integer("bytes_sent") or 0)
    local upstream_seconds
    -- The lifetime of a WebSocket is no response time, so keep it out of the histograms.
    if status ~= SWITCHING_PROTOCOLS then
        -- The wall clock may be set back, but a counter must not decrease.
        local seconds = math.max(0, self.age())
        local bucket_slot = DURATION_SLOT + bucket_of(seconds)
        entry[DURATION_SLOT] = entry[DURATION_SLOT] + seconds
        entry[bucket_slot] = entry[bucket_slot] + 1
        upstream_seconds = last_upstream_time(self)
        if upstream_seconds then
            bucket_slot = UPSTREAM_TIME_SLOT + bucket_of(upstream_seconds)
            entry[UPSTREAM_TIME_SLOT] = entry[UPSTREAM_TIME_SLOT] + upstream_seconds
            entry[bucket_slot] = entry[bucket_slot] + 1
        end
    end
    if reason then
        count_failure(entry, status, reason, upstream_seconds)
    end
    entry.requests = entry.requests + 1
    if self.clients then
        self.clients.observe(label, upstream_seconds or 0, entry.requests, entry[UPSTREAM_TIME_SLOT])
    end
    if self.open_upgrades > 0 then
        untrack_upgrade(self)
    end
    -- An exiting worker has no timer that would flush later, so flush at once.
    if self.exiting then
        self:flush(self.block)
    end
end

local function reset_entry(entry, traffic)
    entry.is_dirty = false
    entry.requests = 0
    entry.failures = nil
    for code, n in pairs(entry.codes) do
        if traffic then
            traffic.code(code, n)
        end
        entry.codes[code] = 0
    end
    if traffic and #entry == ROUTE_SLOTS then
        traffic.route(entry)
    end
    if entry.failed_tries or entry.has_open_answer then -- Assigning nil would add the keys to every entry.
        entry.failed_tries, entry.has_open_answer = nil, nil
    end
    for i = 1, #entry do
        entry[i] = 0
    end
end

--- Return true on success, and false or nil if the dict is full or all attempts have failed. If the worker that holds the lock is killed,
-- the lock expires within a second.
local function lock(self, yield)
    for _ = 1, LOCK_ATTEMPTS do
        local ok, err = self.dict:safe_add("lock", self.worker_number, LOCK_SECONDS)
        if ok or err ~= "exists" then
            return ok
        end
        yield()
    end
end

local function unlock(self)
    if self.dict:get("lock") == self.worker_number then
        self.dict:delete("lock")
    end
end

--- @treturn number how many entries were handled; fewer than requested if the worker has lost the lock
local function add_entries(self, entries, from, to)
    for i = from, to do
        -- The lock expires after LOCK_SECONDS, so a worker that has stalled for longer may have lost it.
        if self.dict:get("lock") ~= self.worker_number then
            return i - from
        end
        if not series_store.add(self.dict, entries[i]) then
            self.dict:incr(series_store.DROPPED_KEY, 1)
        end
        reset_entry(entries[i], self.traffic)
    end
    return to - from + 1
end

local function collect_upstream_counters(self)
    self.peers:take_counts(function(upstream_id, counts)
        local label = series_label.UPSTREAM_LABEL_PREFIX .. upstream_id
        local entry = self.entries[label] or new_entry(0)
        entry.label = label
        self.entries[label] = entry
        for name, slot in pairs(series_store.UPSTREAM_COUNTER_SLOTS) do
            entry[slot] = (entry[slot] or 0) + (counts[name] or 0)
        end
        mark_dirty(self, entry)
        if counts.retries and self.on_retries then
            self.on_retries(upstream_id, counts.retries, counts.early_timeouts)
        end
    end)
end

--- @treturn number how many entries were added; fewer than entry_count if the lock could not be taken
local function add_in_batches(self, entries, entry_count, yield)
    local next_index = 1
    while next_index <= entry_count do
        if not lock(self, yield) then
            break
        end
        if self.traffic then
            self.traffic.begin()
        end
        local last_index = math.min(next_index + ENTRIES_PER_YIELD - 1, entry_count)
        local added = add_entries(self, entries, next_index, last_index)
        next_index = next_index + added
        unlock(self)
        if self.traffic then
            self.traffic.send()
        end
        if next_index <= entry_count then
            yield()
        end
    end
    return next_index - 1
end

--- Counts that cannot be added now are kept for the next flush.
-- @tparam function yield waits for a millisecond: self.yield, or self.block in an exiting worker
function _M:flush(yield)
    self.worker_number = self.worker_number or worker_census.next_number(self.dict)
    if self.peers then
        collect_upstream_counters(self)
    end
    if self.clients then -- The daemon fetches the samples only after it has seen counts, so they go first.
        self.clients.flush()
    end
    -- Requests may end while this function yields, and must not add to the list that is being flushed. So swap that list with the empty
    -- spare list. There is none if an exiting worker flushes while an earlier flush is suspended.
    local flushed_entries, entry_count = self.dirty_entries, self.dirty_count
    self.dirty_entries = self.spare_list or {}
    self.spare_list = nil
    self.dirty_count = 0

    local added_count = add_in_batches(self, flushed_entries, entry_count, yield)
    for k = 1, entry_count do
        local entry = flushed_entries[k]
        if k > added_count then
            entry.is_dirty = false
            mark_dirty(self, entry)
        elseif not entry.is_dirty then -- the entry was flushed, and no request has used it since
            recycle(self, entry)
        end
        flushed_entries[k] = nil
    end
    self.spare_list = flushed_entries
    worker_census.report(self.dict, self)
    self.flushes = self.flushes + 1
    if self.flushes % FLUSHES_PER_POOL_RESET == 0 then
        self.entry_pool = {}
    end
end

--- Call this once a second, in a timer.
-- @tparam boolean is_worker_exiting true in the last call of the timer. From then on, each request is flushed at once.
-- @treturn boolean|nil true if it was this worker's turn to sweep, which happens to one worker each minute
function _M:tick(is_worker_exiting)
    if is_worker_exiting then
        self.exiting = true
        self:flush(self.block)
        return
    end
    if self.flushing then -- the previous flush has yielded, and is not finished yet
        return
    end
    self.flushing = true
    self:flush(self.yield)
    self.flushing = false
    -- The key "sweeping" lets only one worker sweep in each interval. On a large site, a sweep takes seconds. self.flushing is already
    -- false, so the following ticks can flush in the meantime.
    if self.dict:safe_add("sweeping", true, SWEEP_SECONDS) then
        self:sweep()
        return true
    end
end

function _M:sweep()
    series_store.sweep(self.dict, self.now(), self.exists, self.yield)
end

return _M

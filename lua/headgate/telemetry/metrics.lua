--- Collects the request metrics of routes and upstreams. The counts of a route are kept in two places:
--   1. In the log phase, a worker counts the request in an "entry", a Lua table that only this worker sees.
--   2. Once a second, the worker flushes the entry: it adds the counts to the route's "series", a C struct in a shared dict.
-- So a counter never decreases, and a killed worker loses at most one second of counts. Clients cannot inflate the metrics:
-- hostnames come from routes, methods come from a fixed list, and each route has a limit on statuses.
--
-- A "label" is one string that identifies a route or an upstream, such as "shop.example.com\nshop/web\nweb\n80". It is not a Prometheus
-- label. Each label gets a numeric ID. Each worker gets a "worker number", which is unrelated to these IDs. The dict's keys are:
--   next                    the highest ID that has been assigned
--   free                    a list of IDs that can be reused
--   id/<label>, label/<id>  the mapping between labels and IDs
--   v/<id>                  the series, which has a fixed size, so that nginx updates it in place
--   f/<id>                  a route's failures, such as "no-route=3 forbidden=1"
--   gone/<id>               the time at which the route was found to be deleted
--   lock                    the number of the worker that is adding its counts
--   workers, w/<number>     the highest worker number, and each worker's PID and open WebSockets
--   first                   the lowest worker number that may still be alive
--   format                  the version of the struct in v/<id>
--   sweeping                exists for a minute after a worker has started to remove the series of deleted routes
--   dropped                 the number of updates that were lost because the dict was full
--
-- The counters share one struct because, with a key for each counter, a scrape of 10,000 hosts would create 300,000 strings.
-- That would pause LuaJIT for 30 to 60 ms.
local ffi = require "ffi"
local new_table = require "table.new"

local dict_bytes = require "headgate.shared.dict_bytes"

local find, format, match, tonumber = string.find, string.format, string.match, tonumber
local ipairs, pairs = ipairs, pairs

local _M = {}
local mt = { __index = _M }

--- The upper bounds of the histogram buckets, in seconds. An additional bucket holds larger values.
_M.BOUNDS = { 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10 }
--- The methods that are counted separately. A method is stored as its index in this list.
_M.METHODS = {
    "GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE", "OTHER",
}
-- The positions ("slots") of a route's counters: bytes received, bytes sent, and the histograms of the request duration and the
-- upstream duration. Each histogram is a sum followed by its buckets:
--   1 received, 2 sent, 3 duration sum, 4 to 15 duration buckets, 16 upstream sum, 17 to 28 upstream buckets
local BUCKETS = #_M.BOUNDS + 1
local RECEIVED_SLOT, SENT_SLOT, DURATION_SLOT = 1, 2, 3
local UPSTREAM_TIME_SLOT = DURATION_SLOT + BUCKETS + 1
local ROUTE_SLOTS = UPSTREAM_TIME_SLOT + BUCKETS
-- The number of named fields in an entry: label, is_dirty, codes and failures.
local ENTRY_FIELDS = 4
_M.RECEIVED_SLOT = RECEIVED_SLOT
_M.SENT_SLOT = SENT_SLOT
_M.DURATION_SLOT = DURATION_SLOT
_M.UPSTREAM_TIME_SLOT = UPSTREAM_TIME_SLOT
_M.BUCKETS = BUCKETS
--- The slots of an upstream's counters, keyed by the names that peers:take_counts() uses.
_M.UPSTREAM_COUNTER_SLOTS = {
    retries = 1,
    refused = 2, -- retries that the retry budget did not allow
    ejections = 3,
    returns = 4, -- ejected endpoints that are used again
    broken = 5, -- requests that the circuit breaker (the upstream's concurrency limit) has rejected
    overflowed = 6, -- requests that the upstream's queue has rejected
}
--- The prefix of an upstream's label. A route's label begins with a hostname instead.
_M.UPSTREAM_LABEL_PREFIX = "\1"

local SWITCHING_PROTOCOLS = 101
-- Requests are counted by status and method. A "code" packs both into one number: status * CODES_PER_STATUS + the method's index.
-- For example, a POST with the status 200 has the code 200 * 16 + 3.
local CODES_PER_STATUS = 16
_M.CODES_PER_STATUS = CODES_PER_STATUS
--- A backend can send arbitrary statuses. Only this many codes of a route are counted separately, and the others are counted together.
_M.MAX_CODES = 64
local OTHER_CODES_INDEX = _M.MAX_CODES -- the separate codes use the indexes 0 to 63, and index 64 counts all others

-- The series, which is the value of v/<id>. `slot` has the counters that are listed above. count[k] is the number of requests with the
-- code code[k]. Together with its key, the struct fits into 1 KiB of the dict.
-- The array sizes are ROUTE_SLOTS and MAX_CODES + 1. Increase FORMAT whenever the struct changes.
ffi.cdef [[
typedef struct {
    double slot[28];
    double count[65];
    uint16_t code[65];
} headgate_series;
]]
local FORMAT = 1
local SERIES_BYTES = ffi.sizeof("headgate_series")
local scratch_series = ffi.new("headgate_series") -- reused for each update of a series
local LOCK_SECONDS = 1 -- the TTL of the key "lock"
-- The most attempts to take that lock. They are a millisecond apart, so they outlast the lock of a dead worker.
local LOCK_ATTEMPTS = 2000
local ENTRIES_PER_YIELD = 100 -- a flush lets requests run after this many entries
-- A sweep looks for the series of deleted routes. It yields more often than a flush, because it may have to decode a host's configuration
-- for each label.
local SWEPT_PER_YIELD = 10
local WORKER_TTL_SECONDS = 10 -- the TTL of the key w/<number>, which each flush renews
local SWEEP_SECONDS = 60 -- the time between two sweeps
--- The series of a deleted route are kept for this long, so that a scrape still sees their final values.
_M.GONE_SECONDS = 300
-- The pool of unused entries is emptied after this many flushes. Otherwise it would stay as large as in the busiest second.
local FLUSHES_PER_POOL_RESET = 600

local method_number = {}
for i, name in ipairs(_M.METHODS) do
    method_number[name] = i
end
local OTHER_METHOD = #_M.METHODS

--- Return the histogram bucket of a duration, from 1 to 12. The limits repeat _M.BOUNDS. They are written out, because LuaJIT compiles
-- loops with an early exit poorly.
local function bucket_of(seconds)
    if seconds <= 0.005 then return 1 end
    if seconds <= 0.01 then return 2 end
    if seconds <= 0.025 then return 3 end
    if seconds <= 0.05 then return 4 end
    if seconds <= 0.1 then return 5 end
    if seconds <= 0.25 then return 6 end
    if seconds <= 0.5 then return 7 end
    if seconds <= 1 then return 8 end
    if seconds <= 2.5 then return 9 end
    if seconds <= 5 then return 10 end
    if seconds <= 10 then return 11 end
    return 12
end
_M.bucket = bucket_of

--- Return the label of a route. It has lines for the hostname, the object, the Service and the port: "shop.example.com\nshop/web\nweb\n80".
-- Valid names contain no line feed. If one occurs anyway, it is replaced by a space.
-- @tparam string host
-- @tparam table|nil source the route's origin as { kind, namespace, name, service, port }, or nil for the label of the host itself.
--   An example is { "Ingress", "shop", "web", "web", "80" }.
function _M.label(host, source)
    local function one_line(s)
        return (tostring(s or ""):gsub("\n", " "))
    end
    if not source then
        return one_line(host) .. "\n\n\n"
    end
    local kind, namespace, object_name, service, port = source[1], source[2], source[3], source[4], source[5]
    local name = ""
    if object_name and object_name ~= "" then
        name = namespace .. "/" .. object_name
    end
    local label = format("%s\n%s\n%s\n%s", one_line(host), one_line(name), one_line(service), one_line(port))
    -- Omit the kind for Ingresses, so that the counters of older releases, which had no kind, continue after an upgrade.
    if name == "" or kind == "Ingress" then
        return label
    end
    return label .. "\n" .. one_line(kind)
end

--- Create a worker's collector. The worker sets the field pid when it starts.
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
function _M.new(deps)
    return setmetatable({
        dict = deps.dict, get = deps.get, get_integer = deps.numbers.get_integer, get_seconds = deps.numbers.get_seconds,
        is_set = deps.numbers.is_non_empty, handover = deps.handover, now = deps.now, age = deps.age,
        bytes_sent = deps.fields.bytes_sent, response_time = deps.fields.response_time,
        yield = deps.yield, block = deps.block, peers = deps.peers, exists = deps.exists, traffic = deps.traffic,
        entries = {}, -- the entries in use, by label
        entry_pool = {}, -- unused entries
        dirty_entries = {}, dirty_count = 0, -- the list of entries that have counts to flush
        spare_list = {}, -- an empty list, which each flush swaps with dirty_entries
        open_upgrades = 0, upgraded = {}, -- the number of open WebSockets and the like, and the set of their request keys
        flushes = 0, exiting = false,
    }, mt)
end

--- Create the keys that must exist even when the dict is full. The master process calls this.
function _M.prepare(dict)
    if dict:get("format") ~= FORMAT then
        dict:flush_all()
        dict:flush_expired()
        dict:safe_set("format", FORMAT)
    end
    for _, key in ipairs({ "next", "workers", "dropped" }) do
        dict:safe_add(key, 0)
    end
end

--- Create an entry. Its array part holds the counters by slot, and `codes` holds the number of requests for each code.
local function new_entry(slots)
    local entry = new_table(slots, ENTRY_FIELDS)
    entry.codes = {}
    entry.is_dirty = false
    entry.label = ""
    for i = 1, slots do
        entry[i] = 0
    end
    return entry
end

--- Assign an entry to a label, reusing one from the pool if possible. Entries are pooled, because permanent entries for 10,000 hosts would
-- take 6 MiB per worker.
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

--- Recycle an entry whose counts were added to the dict.
local function recycle(self, entry)
    if self.entries[entry.label] ~= entry then
        return -- another flush has recycled it while this one was suspended
    end
    self.entries[entry.label] = nil
    -- Pool only the entries of routes. The entries of upstreams have fewer slots.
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

--- Return the response time of the last endpoint that was tried. After retries, nginx's variable is a list like "0.001, 0.002 : 0.003".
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
    if self.is_set("headgate_upgrade") then -- this variable holds the Upgrade header that nginx sends to the backend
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

--- Count a finished request. Call this in the log phase.
-- @tparam number status
-- @tparam string|nil reason why the request has failed
function _M:count(status, reason)
    local get, get_integer = self.get, self.get_integer
    local label = self.handover.label() or ""
    local entry = self.entries[label] or acquire_entry(self, label)
    mark_dirty(self, entry)
    if reason then
        entry.failures = entry.failures or {}
        entry.failures[reason] = (entry.failures[reason] or 0) + 1
    end
    local codes = entry.codes
    local code = status * CODES_PER_STATUS + (method_number[get("request_method")] or OTHER_METHOD)
    codes[code] = (codes[code] or 0) + 1
    entry[RECEIVED_SLOT] = entry[RECEIVED_SLOT] + (get_integer("request_length") or 0)
    entry[SENT_SLOT] = entry[SENT_SLOT] + (self.bytes_sent() or get_integer("bytes_sent") or 0)
    -- The lifetime of a WebSocket is no response time, so keep it out of the histograms.
    if status ~= SWITCHING_PROTOCOLS then
        -- The wall clock may be set back, but a counter must not decrease.
        local seconds = math.max(0, self.age())
        local bucket_slot = DURATION_SLOT + bucket_of(seconds)
        entry[DURATION_SLOT] = entry[DURATION_SLOT] + seconds
        entry[bucket_slot] = entry[bucket_slot] + 1
        local upstream_seconds = last_upstream_time(self)
        if upstream_seconds then
            bucket_slot = UPSTREAM_TIME_SLOT + bucket_of(upstream_seconds)
            entry[UPSTREAM_TIME_SLOT] = entry[UPSTREAM_TIME_SLOT] + upstream_seconds
            entry[bucket_slot] = entry[bucket_slot] + 1
        end
    end
    if self.open_upgrades > 0 then
        untrack_upgrade(self)
    end
    -- An exiting worker has no timer that would flush later, so flush at once.
    if self.exiting then
        self:flush(self.block)
    end
end

-- Flushing the worker's entries to the shared dict

--- Assign an ID to a label, and return it. Return nil if the dict is full.
local function new_id(dict, label)
    local id = dict:rpop("free") or dict:incr("next", 1)
    if not id or not dict:safe_set("label/" .. id, label) then
        return nil
    end
    local ok, err = dict:safe_add("id/" .. label, id)
    if ok then
        return id
    end
    -- Either another worker has given the label an ID meanwhile, or the dict is full. Return our ID to the free list.
    dict:delete("label/" .. id)
    dict:lpush("free", id)
    return err == "exists" and dict:get("id/" .. label) or nil
end

--- Read the counters of a label into `series`, a headgate_series struct.
-- @treturn boolean false if there are none, in which case the struct is zeroed
function _M.read(dict, id, series)
    if dict_bytes.get(dict, "v/" .. id, series, SERIES_BYTES) then
        return true
    end
    ffi.fill(series, SERIES_BYTES)
    return false
end

-- Add n requests to the count of a code. A new code takes the first free position; series.code has a 0 at each free position.
local function add_code(series, code, n)
    for k = 0, OTHER_CODES_INDEX - 1 do
        local stored_code = series.code[k]
        if stored_code == code or stored_code == 0 then
            series.code[k] = code
            series.count[k] = series.count[k] + n
            return
        end
    end
    series.count[OTHER_CODES_INDEX] = series.count[OTHER_CODES_INDEX] + n
end

--- Read how many requests of a route have failed.
-- @treturn string|nil a text like "no-route=3 forbidden=1"; nil if no request has failed
function _M.failures_text(dict, id)
    return (dict:get("f/" .. id))
end

local function add_failures(dict, id, failures)
    local counts = {}
    for reason, count in (_M.failures_text(dict, id) or ""):gmatch("(%S+)=(%d+)") do
        counts[reason] = tonumber(count)
    end
    for reason, count in pairs(failures) do
        counts[reason] = (counts[reason] or 0) + count
    end
    local words = {}
    for reason, count in pairs(counts) do
        words[#words + 1] = format("%s=%d", reason, count)
    end
    return dict:safe_set("f/" .. id, table.concat(words, " "))
end

--- Add an entry's counts to its series in the dict. The worker must hold the lock.
-- @treturn boolean false if counts were lost, because the dict is full
local function add_entry(self, entry)
    local dict = self.dict
    local id = dict:get("id/" .. entry.label) or new_id(dict, entry.label)
    if not id then
        return false
    end
    _M.read(dict, id, scratch_series)
    for i = 1, #entry do
        scratch_series.slot[i - 1] = scratch_series.slot[i - 1] + entry[i] -- the C array starts at index 0
    end
    for code, n in pairs(entry.codes) do
        if n > 0 then
            add_code(scratch_series, code, n)
        end
    end
    local stored = dict_bytes.safe_set(dict, "v/" .. id, scratch_series, SERIES_BYTES)
    if stored and entry.failures then
        stored = add_failures(dict, id, entry.failures)
    end
    return stored
end

--- Reset an entry to zero, after its counts have been added to the dict. If `traffic` is not nil, first give it a copy of the counts for
-- the dashboard: code() takes the requests with one code, and route() takes the bytes and durations.
local function reset_entry(entry, traffic)
    entry.is_dirty = false
    entry.failures = nil
    for code, n in pairs(entry.codes) do
        if traffic then
            traffic.code(code, n)
        end
        entry.codes[code] = 0
    end
    if traffic and #entry == ROUTE_SLOTS then -- only routes, not upstreams
        traffic.route(entry)
    end
    for i = 1, #entry do
        entry[i] = 0
    end
end

--- Take the lock that lets only one worker update the dict. Return true on success, and false or nil if the dict is full or all attempts
-- have failed. If the worker that holds the lock is killed, the lock expires within a second.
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

--- Add the entries at the positions `from` to `to` of a list to the dict, and reset them.
-- @treturn number how many entries were handled; fewer than requested if the worker has lost the lock
local function add_entries(self, entries, from, to)
    for i = from, to do
        -- The lock expires after LOCK_SECONDS, so a worker that has stalled for longer may have lost it.
        if self.dict:get("lock") ~= self.worker_number then
            return i - from
        end
        if not add_entry(self, entries[i]) then
            self.dict:incr("dropped", 1)
        end
        reset_entry(entries[i], self.traffic)
    end
    return to - from + 1
end

--- Move the counters of the upstreams, such as retries, from self.peers into entries, so that the flush includes them.
local function collect_upstream_counters(self)
    self.peers:take_counts(function(upstream_id, counts)
        local label = _M.UPSTREAM_LABEL_PREFIX .. upstream_id
        local entry = self.entries[label] or new_entry(0) -- the loop below creates the slots
        entry.label = label
        self.entries[label] = entry
        for name, slot in pairs(_M.UPSTREAM_COUNTER_SLOTS) do
            entry[slot] = (entry[slot] or 0) + (counts[name] or 0)
        end
        mark_dirty(self, entry)
    end)
end

-- Publish this worker's PID and its number of open upgrades.
local function report_worker(self)
    local dict = self.dict
    local key = "w/" .. self.worker_number
    -- An exiting worker has no timer to renew the key, so it uses a TTL of 0, which never expires.
    local ttl = self.exiting and 0 or WORKER_TTL_SECONDS
    if self.exiting and self.open_upgrades == 0 then
        dict:delete(key)
    else
        dict:safe_set(key, (self.pid or 0) .. " " .. self.open_upgrades, ttl)
        -- Scrapes skip the worker numbers below "first" (see _M.workers). If this worker was paused until its key expired, a scrape may
        -- have taken it for dead and moved "first" past it.
        if (dict:get("first") or 1) > self.worker_number then
            dict:safe_set("first", self.worker_number)
        end
    end
end

--- Add the first entry_count entries of a list to the dict. Between two batches, release the lock and call yield.
-- @treturn number how many entries were added; fewer than entry_count if the lock could not be taken
local function add_in_batches(self, entries, entry_count, yield)
    local next_index = 1
    while next_index <= entry_count do
        if not lock(self, yield) then
            break
        end
        if self.traffic then
            self.traffic.begin() -- it collects the counts of this batch, until send() passes them to the daemon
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

--- Add this worker's counts to the dict. Counts that cannot be added now are kept for the next flush.
-- @tparam function yield waits for a millisecond: self.yield, or self.block in an exiting worker
function _M:flush(yield)
    -- At its first flush, a worker takes the next worker number from the dict.
    self.worker_number = self.worker_number or self.dict:incr("workers", 1) or 0
    if self.peers then
        collect_upstream_counters(self)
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
            -- The lock could not be taken for this entry, so put it on the new list for the next flush. mark_dirty() does that only if
            -- is_dirty is false.
            entry.is_dirty = false
            mark_dirty(self, entry)
        elseif not entry.is_dirty then -- the entry was flushed, and no request has used it since
            recycle(self, entry)
        end
        flushed_entries[k] = nil
    end
    self.spare_list = flushed_entries
    report_worker(self)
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

-- Removing the series of deleted routes

local function delete_series(dict, id, label)
    dict:delete("id/" .. label)
    dict:delete("v/" .. id)
    dict:delete("f/" .. id)
    dict:delete("gone/" .. id)
    dict:delete("label/" .. id)
    dict:lpush("free", id)
end

-- Handle a label whose route or upstream no longer exists. The first sweep records the time, and a later sweep deletes the series.
local function expire_series(dict, id, label, now)
    local gone_since = dict:get("gone/" .. id)
    if not gone_since then
        local is_recorded = dict:safe_set("gone/" .. id, now)
        if not is_recorded then
            delete_series(dict, id, label) -- the dict is full, so free the space at once
        end
    elseif now - gone_since >= _M.GONE_SECONDS then
        delete_series(dict, id, label)
    end
end

--- Delete the series whose route or upstream was deleted a while ago.
function _M:sweep()
    local dict, now = self.dict, self.now()
    for id = 1, dict:get("next") or 0 do
        local label = dict:get("label/" .. id) -- nil for a free ID
        if label then
            local is_in_use = label == "" or self.exists(label) -- the empty label counts the requests without a route
            if is_in_use then
                dict:delete("gone/" .. id) -- the route may have been deleted and created again
            else
                expire_series(dict, id, label, now)
            end
        end
        if id % SWEPT_PER_YIELD == 0 then
            self.yield()
        end
    end
end

-- Reading labels and series, for scrapes and for the test whether a label is still in use

--- Return the hostname in a route's label.
function _M.host_of(label)
    local line_feed = find(label, "\n", 1, true)
    return label:sub(1, line_feed - 1)
end

--- Return the upstream ID in a label, or nil if the label belongs to a route.
function _M.upstream_of(label)
    if label:sub(1, #_M.UPSTREAM_LABEL_PREFIX) == _M.UPSTREAM_LABEL_PREFIX then
        return label:sub(#_M.UPSTREAM_LABEL_PREFIX + 1)
    end
end

--- Report whether the label belongs to a virtual host, to one of its routes, or to a canary of such a route. `host` is the router's table
-- for the host, and not its name.
function _M.has_label(host, label)
    if _M.label(host.name) == label then
        return true
    end
    for _, route in ipairs(host) do -- the array part of a host lists its routes
        if route.label == label then
            return true
        end
        local canaries = route.steps and route.steps.canary -- route.steps holds the route's filters
        for _, canary in ipairs(canaries and canaries.list or {}) do
            if _M.label(host.name, canary.source) == label then
                return true
            end
        end
    end
    return false
end

--- Return the status and the method of the k-th code of a series. k starts at 0.
-- @treturn number|string status
-- @treturn string method
function _M.decode(series, k)
    if k == OTHER_CODES_INDEX then
        return "other", "OTHER"
    end
    local code = series.code[k]
    return math.floor(code / CODES_PER_STATUS), _M.METHODS[code % CODES_PER_STATUS] or "OTHER"
end

--- Sum up what the live workers reported.
-- @tparam table dict
-- @tparam function alive takes a PID, and reports whether that process is still running
-- @treturn number the number of live workers
-- @treturn number the number of their open protocol upgrades, such as WebSockets
function _M.workers(dict, alive)
    local live_workers, open_upgrades = 0, 0
    local highest_number = dict:get("workers") or 0
    -- Each reload starts workers with new, higher numbers, so in time most numbers belong to workers that have exited. The key "first"
    -- saves checking those again. If the workers 1 to 8 have exited and 9 is alive, it becomes 8, and the next call starts there.
    local start_number = dict:get("first") or 1
    local next_start_number = start_number
    local all_dead_so_far = true
    for worker_number = start_number, highest_number do
        local pid, upgrades = match(dict:get("w/" .. worker_number) or "", "^(%d+) (%d+)$")
        if pid and alive(tonumber(pid)) then
            live_workers = live_workers + 1
            open_upgrades = open_upgrades + tonumber(upgrades)
            all_dead_so_far = false
        elseif pid then
            dict:delete("w/" .. worker_number)
        end
        if all_dead_so_far then
            next_start_number = worker_number
        end
    end
    dict:safe_set("first", next_start_number)
    return live_workers, open_upgrades
end

return _M

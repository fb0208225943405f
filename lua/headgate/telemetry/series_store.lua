--- Keeps the counters of each route and upstream as a "series": a C struct in the metrics dict. Each label gets a numeric ID.
-- Each of these keys begins with the number of the format, as in "2/next":
--   next                    the highest ID that has been assigned
--   free                    a list of IDs that can be reused
--   id/<label>, label/<id>  the mapping between labels and IDs
--   v/<id>                  the series, which has a fixed size, so that nginx updates it in place
--   f/<id>                  a route's failures, such as "no-route=3 forbidden=1"
--   gone/<id>               the time at which the route was found to be deleted
--   dropped                 the number of updates that were lost because the dict was full
--
-- The dict outlives an upgrade, and the old workers go on using it. A new format empties it. They then cannot assign an ID, because their
-- key "next" is gone, and so they store no further series.
--
-- The counters share one struct because, with a key for each counter, a scrape of 10,000 hosts would create 300,000 strings.
-- That would pause LuaJIT for 30 to 60 ms.
local ffi = require "ffi"

local dict_bytes = require "headgate.shared.dict_bytes"

local format, pairs, tonumber = string.format, pairs, tonumber

local _M = {}

-- Increase this whenever the struct or the meaning of a key changes.
local FORMAT = 2
local PREFIX = FORMAT .. "/"
local NEXT, FREE, ID, LABEL = PREFIX .. "next", PREFIX .. "free", PREFIX .. "id/", PREFIX .. "label/"
local SERIES, FAILURES, GONE = PREFIX .. "v/", PREFIX .. "f/", PREFIX .. "gone/"
_M.DROPPED_KEY = PREFIX .. "dropped"

--- The upper bounds of the histogram buckets, in seconds. An additional bucket holds larger values.
_M.BOUNDS = { 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 120, 600 }
--- The methods that are counted separately. A method is stored as its index in this list.
_M.METHODS = {
    "GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE", "OTHER",
}
-- The positions ("slots") of a route's counters: bytes received, bytes sent, and the histograms of the request duration and the
-- upstream duration. Each histogram is a sum followed by its buckets:
--   1 received, 2 sent, 3 duration sum, 4 to 18 duration buckets, 19 upstream sum, 20 to 34 upstream buckets
_M.BUCKETS = #_M.BOUNDS + 1
_M.RECEIVED_SLOT, _M.SENT_SLOT, _M.DURATION_SLOT = 1, 2, 3
_M.UPSTREAM_TIME_SLOT = _M.DURATION_SLOT + _M.BUCKETS + 1
_M.ROUTE_SLOTS = _M.UPSTREAM_TIME_SLOT + _M.BUCKETS
--- The slots of an upstream's counters, keyed by the names that peers:take_counts() uses.
_M.UPSTREAM_COUNTER_SLOTS = {
    retries = 1,
    refused = 2, -- retries that the retry budget did not allow
    ejections = 3,
    returns = 4, -- ejected endpoints that are used again
    broken = 5, -- requests that the circuit breaker (the upstream's concurrency limit) has rejected
    overflowed = 6, -- requests that the upstream's queue has rejected
}

-- Requests are counted by status and method. A "code" packs both into one number: status * CODES_PER_STATUS + the method's index.
local CODES_PER_STATUS = 16
_M.CODES_PER_STATUS = CODES_PER_STATUS
--- A backend can send arbitrary statuses. Only this many codes of a route are counted separately, and the others are counted together.
_M.MAX_CODES = 64
local OTHER_CODES_INDEX = _M.MAX_CODES -- the separate codes use the indexes 0 to 63, and index 64 counts all others

-- The series, which is the value of v/<id>. `slot` has the counters that are listed above. count[k] is the number of requests with the
-- code code[k]. Together with its key, the struct fits into 1 KiB of the dict.
_M.Series = ffi.typeof("struct { double slot[$]; double count[$]; uint16_t code[$]; }", _M.ROUTE_SLOTS, _M.MAX_CODES + 1, _M.MAX_CODES + 1)
local SERIES_BYTES = ffi.sizeof(_M.Series)
local scratch_series = _M.Series()
-- A sweep yields more often than a flush, because it may have to decode a host's configuration for each label.
local SWEPT_PER_YIELD = 10
--- The series of a deleted route are kept for this long, so that a scrape still sees their final values.
_M.GONE_SECONDS = 300

--- The limits repeat _M.BOUNDS. They are written out, because LuaJIT compiles loops with an early exit poorly.
function _M.bucket(seconds)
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
    if seconds <= 30 then return 12 end
    if seconds <= 120 then return 13 end
    if seconds <= 600 then return 14 end
    return 15
end

--- Empties the whole dict if its series have another format.
function _M.prepare(dict)
    if dict:get("format") ~= FORMAT then
        dict:flush_all()
        dict:flush_expired()
        dict:safe_set("format", FORMAT)
    end
    dict:safe_add(NEXT, 0)
    dict:safe_add(_M.DROPPED_KEY, 0)
end

function _M.highest_id(dict)
    return dict:get(NEXT) or 0
end

--- @treturn string|nil nil for a free ID
function _M.label_of(dict, id)
    return (dict:get(LABEL .. id))
end

--- Return nil if the dict is full.
local function new_id(dict, label)
    local id = dict:rpop(FREE) or dict:incr(NEXT, 1)
    if not id or not dict:safe_set(LABEL .. id, label) then
        return nil
    end
    local ok, err = dict:safe_add(ID .. label, id)
    if ok then
        return id
    end
    -- Either another worker has given the label an ID meanwhile, or the dict is full.
    dict:delete(LABEL .. id)
    dict:lpush(FREE, id)
    return err == "exists" and dict:get(ID .. label) or nil
end

--- @treturn boolean false if the label has no counters, in which case `series` is zeroed
function _M.read(dict, id, series)
    if dict_bytes.get(dict, SERIES .. id, series, SERIES_BYTES) then
        return true
    end
    ffi.fill(series, SERIES_BYTES)
    return false
end

function _M.decode(series, k)
    if k == OTHER_CODES_INDEX then
        return "other", "OTHER"
    end
    local code = series.code[k]
    return math.floor(code / CODES_PER_STATUS), _M.METHODS[code % CODES_PER_STATUS] or "OTHER"
end

-- A new code takes the first free position; series.code has a 0 at each free position.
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

function _M.failures_text(dict, id)
    return (dict:get(FAILURES .. id))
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
    return dict:safe_set(FAILURES .. id, table.concat(words, " "))
end

--- The worker must hold the lock.
-- @treturn boolean false if counts were lost, because the dict is full
function _M.add(dict, entry)
    local id = dict:get(ID .. entry.label) or new_id(dict, entry.label)
    if not id then
        return false
    end
    _M.read(dict, id, scratch_series)
    for i = 1, #entry do
        scratch_series.slot[i - 1] = scratch_series.slot[i - 1] + entry[i]
    end
    for code, n in pairs(entry.codes) do
        if n > 0 then
            add_code(scratch_series, code, n)
        end
    end
    local stored = dict_bytes.safe_set(dict, SERIES .. id, scratch_series, SERIES_BYTES)
    if stored and entry.failures then
        stored = add_failures(dict, id, entry.failures)
    end
    return stored
end

local function delete_series(dict, id, label)
    dict:delete(ID .. label)
    dict:delete(SERIES .. id)
    dict:delete(FAILURES .. id)
    dict:delete(GONE .. id)
    dict:delete(LABEL .. id)
    dict:lpush(FREE, id)
end

local function expire_series(dict, id, label, now)
    local gone_since = dict:get(GONE .. id)
    if not gone_since then
        local is_recorded = dict:safe_set(GONE .. id, now)
        if not is_recorded then
            delete_series(dict, id, label) -- the dict is full, so free the space at once
        end
    elseif now - gone_since >= _M.GONE_SECONDS then
        delete_series(dict, id, label)
    end
end

function _M.sweep(dict, now, exists, yield)
    for id = 1, _M.highest_id(dict) do
        local label = _M.label_of(dict, id)
        if label then
            local is_in_use = label == "" or exists(label) -- the empty label counts the requests without a route
            if is_in_use then
                dict:delete(GONE .. id) -- the route may have been deleted and created again
            else
                expire_series(dict, id, label, now)
            end
        end
        if id % SWEPT_PER_YIELD == 0 then
            yield()
        end
    end
end

return _M

--- Shares passive health checking between the nginx workers. A peer (endpoint) that keeps failing is "ejected": it gets no
-- requests for a while. Each ejected peer has a key in a shared dict, which holds the time at which the ejection ends.
--
-- A worker announces a change by publishing an event. Events are numbered keys in the dict, and the latest number is also in
-- shared memory. Workers read that number whenever they pick a peer (1 ns), and read the events only if it has changed.
-- So the very next request already knows about another worker's ejection.
--
-- Consecutive failures are also counted in the dict, and a success in any worker must reset the count. To keep successes cheap,
-- workers report them only for peers that an event has asked them to "watch".
--
-- The argument `key` identifies a peer, as in "shop/web/80|10.0.0.1:8080". The dict has the following entries. Some store a second
-- number in the entry's integer "flags", which dict:get returns as its second result.
--   ejected/KEY       when the ejection ends; flags: PAUSED, HUNG or 0
--   times/KEY         the number of recent ejections; flags: when that number is forgotten
--   failures/KEY      the number of consecutive failures; flags: the time of the first
--   watch/KEY         until when workers report successes
--   responded/KEY     when the peer last responded while it was watched
--   silent since/KEY  when the peer stopped responding to probes
--   silences/KEY      how often that has happened recently
--   returned/KEY/MS   exists once a worker has reported the end of the ejection that ended at MS milliseconds
--   events, event/N   the number of the latest event, and the key that event N is about

-- Extra seconds of TTL, so that a jump of the wall clock does not expire a key early. Such keys store their real end time.
local CLOCK_JUMP = require "headgate.shared.clock_jump"
-- tally(dict, key, ttl, flags) increments a key, and returns the new value, or nil if the dict is full.
local tally = require "headgate.shared.tally"

local ceil, floor, match = math.ceil, math.floor, string.match

local _M = {}
local mt = { __index = _M }

-- Consecutive failures are forgotten this long after the first of them.
local FAILURE_SECONDS = 600
local EVENT_SECONDS = 60
-- After a failure, workers watch the peer for this long, and then until their next success.
local WATCH_SECONDS = 5
-- A worker that is more than this many events behind does not read them one by one.
local MAX_EVENTS = 256
-- A back-off is randomly extended by up to this fraction, so that peers that were ejected together do not return together.
local JITTER = 0.2
local MAX_DOUBLINGS = 20
-- How long to remember that a peer has been "silent", which means that it did not respond to probes.
local SILENCE_SECONDS = 600

--- The two stages of a peer that does not respond to probes (hang_detector.lua). A paused peer
-- keeps its sticky sessions, and a hung one does not. An ejection after failures has no stage.
_M.PAUSED = 1
_M.HUNG = 2

--- Create a worker's view of the shared ejections.
-- @tparam table deps
--   dict      the shared dict for the state of peers
--   counters  the shared memory with the number of the latest event; see shared/counters.lua
--   now       function() returns monotonic seconds
--   random    math.random
function _M.new(deps)
    return setmetatable({
        dict = deps.dict, counters = deps.counters, now = deps.now, random = deps.random,
        seen = 0, -- the number of the last event that this worker has read
    }, mt)
end

--- Tell all workers that something about a key has changed. They learn it from the numbered events.
function _M:publish(key)
    local n = tally(self.dict, "events")
    if n then
        self.dict:safe_set("event/" .. n, key, EVENT_SECONDS)
        self.counters:set_events(n)
    end
end

--- Ask all workers to report the successes of a peer.
function _M:watch(key)
    if self.dict:safe_set("watch/" .. key, self.now() + WATCH_SECONDS, FAILURE_SECONDS) then
        self:publish(key)
    end
end

--- @treturn number|nil the time at which the peer's latest watch ends, which may be in the past
function _M:watched_until(key)
    return (self.dict:get("watch/" .. key))
end

--- Note that a watched peer has just responded to a client, so it does not hang.
function _M:note_response(key)
    self.dict:safe_set("responded/" .. key, self.now(), EVENT_SECONDS)
end

function _M:responded_since(key, time)
    -- Each worker caches the clock, so another worker's time may be a little behind.
    local clock_skew = 0.1
    return (self.dict:get("responded/" .. key) or -math.huge) >= time - clock_skew
end

--- Return the number of a peer's consecutive failures, and whether they are too old to count.
-- The time of the first failure is stored in the entry's flags.
local function failures_of(self, key)
    local n, first_failure_at = self.dict:get("failures/" .. key)
    if not n then
        return 0, false
    end
    local age = self.now() - (first_failure_at or 0)
    return n, age >= FAILURE_SECONDS
end

--- Count a failure.
-- @tparam string key of the peer
-- @treturn number failures in a row, of all workers; 1 when they cannot be counted
function _M:failure(key)
    local dict = self.dict
    local name = "failures/" .. key
    local _, expired = failures_of(self, key)
    if expired then
        dict:delete(name)
    end
    -- Renew the watch a second early, so that no worker stops watching just before this failure.
    if (self:watched_until(key) or 0) < self.now() + 1 then
        self:watch(key)
    end
    return tally(dict, name, FAILURE_SECONDS, floor(self.now())) or 1
end

--- Reset the failures in a row.
function _M:success(key)
    self.dict:delete("failures/" .. key)
end

--- Return the duration of an ejection, which doubles with each recent ejection.
-- @tparam number ejection_count how often the peer was ejected recently, including this time
-- @tparam table policy base and max, in seconds
-- @treturn number seconds; at most max plus the jitter
function _M:back_off(ejection_count, policy)
    local doublings = math.min(ejection_count - 1, MAX_DOUBLINGS)
    return math.min(policy.base * 2 ^ doublings, policy.max) * (1 + JITTER * self.random())
end

--- How often a peer was ejected recently. The count ends after a long healthy time.
local function recent_ejections(self, key)
    -- The entry's flags hold the time at which the count is forgotten.
    local ejection_count, forget_at = self.dict:get("times/" .. key)
    if ejection_count and self.now() < (forget_at or 0) then
        return ejection_count
    end
    return 0
end

--- Eject a peer.
-- @tparam string key
-- @tparam table policy base, max: seconds
-- @tparam number now
-- @treturn number the time at which the ejection ends
-- @treturn number|nil how often it was ejected recently; nil when another worker has already ejected it
function _M:eject(key, policy, now)
    local dict = self.dict
    local name = "ejected/" .. key
    local ejection_count = recent_ejections(self, key) + 1
    local seconds = self:back_off(ejection_count, policy)
    local ends_at = now + seconds
    local stored, err = dict:safe_add(name, ends_at, seconds + CLOCK_JUMP)
    if not stored and err == "exists" then
        local existing_end = self:ejected(key)
        if existing_end then
            return existing_end, nil
        end
        stored = dict:safe_set(name, ends_at, seconds + CLOCK_JUMP) -- the stored ejection has already ended
    end
    -- Remember the count until the peer has been back for as long as the longest back-off.
    local remember_seconds = seconds + policy.max
    dict:safe_set("times/" .. key, ejection_count, remember_seconds + CLOCK_JUMP, ceil(now + remember_seconds))
    dict:delete("failures/" .. key)
    -- If the dict is full, the ejection is not published and applies only in this worker.
    if stored then
        self:publish(key)
    end
    return ends_at, ejection_count
end

--- Note that a peer has stopped responding to probes. This does not raise its back-off.
function _M:begin_silence(key)
    self.dict:safe_set("silent since/" .. key, self.now(), SILENCE_SECONDS + CLOCK_JUMP)
    tally(self.dict, "silences/" .. key, SILENCE_SECONDS)
end

--- @treturn number seconds since begin_silence(); infinite if the dict had no room for the time
function _M:silent_for(key)
    return self.now() - (self.dict:get("silent since/" .. key) or -math.huge)
end

--- Set when the ejection of a silent peer ends. To end it at once, pass the current time.
-- @tparam number stage PAUSED or HUNG
function _M:set_silence(key, ends_at, stage)
    local lifetime = math.max(0, ends_at - self.now()) + CLOCK_JUMP
    if self.dict:safe_set("ejected/" .. key, ends_at, lifetime, stage) then
        self:publish(key)
    end
end

--- @treturn number|nil the end of the peer's latest ejection, which may be in the past
-- @treturn number|nil its stage, if the peer was silent
function _M:latest(key)
    local ends_at, stage = self.dict:get("ejected/" .. key) -- the stage is stored in the entry's flags
    return ends_at, stage ~= 0 and stage or nil
end

--- Return the time at which a peer's ejection ends, or nil if the peer is not ejected now.
function _M:ejected(key)
    local ends_at = self.dict:get("ejected/" .. key)
    if ends_at and ends_at > self.now() then
        return ends_at
    end
    return nil
end

--- Elect one worker to report that an ejection has ended.
-- @treturn boolean true only for the first worker that calls this
function _M:returned(key, ends_at)
    local name = ("returned/%s/%d"):format(key, ends_at * 1000)
    return self.dict:safe_add(name, true, EVENT_SECONDS) == true
end

--- Return a peer's history for status output.
-- @treturn number the number of recent ejections
-- @treturn number the number of consecutive failures
function _M:history(key)
    local failures, expired = failures_of(self, key)
    local silences = self.dict:get("silences/" .. key) or 0
    return recent_ejections(self, key) + silences, expired and 0 or failures
end

--- Read the events that were published since the last call.
-- @tparam function on_event function(key), called for each published key
-- @treturn boolean false if events were missed. The caller must then read the state of every peer again.
function _M:read_events(on_event)
    local last = self.dict:get("events") or 0
    local from = self.seen + 1
    self.seen = last
    -- Repair the copy in shared memory. Two workers that publish at once may have written their numbers in the wrong order.
    if self.counters:events() ~= last then
        self.counters:set_events(last)
    end
    if last - from >= MAX_EVENTS then
        return false
    end
    for n = from, last do
        local key = self.dict:get("event/" .. n)
        if not key then
            return false
        end
        on_event(key)
    end
    return true
end

--- Return the key of a peer, such as "shop/web/80|10.0.0.1:8080".
function _M.key(id, address)
    return id .. "|" .. address
end

--- Split the key of a peer.
-- @treturn string the upstream's ID
-- @treturn string the peer's address
function _M.split(key)
    return match(key, "^(.*)|([^|]*)$")
end

return _M

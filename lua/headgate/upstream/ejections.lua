--- Shares passive health checking between the nginx workers. A peer (endpoint) that keeps failing is "ejected": it gets no
-- requests for a while. Each ejected peer has a key in a shared dict, which holds the time at which the ejection ends.
--
-- A worker announces a change of a peer's state by publishing an "event", which is a numbered entry in the dict. Before a worker picks a
-- peer, it checks whether there are new events, so the very next request already knows about another worker's ejection. Reading the dict
-- takes a lock. So that check reads a copy of the latest event number in lock-free shared memory (`counters`), which takes 1 ns.
--
-- A peer's consecutive failures are also counted in the dict, and a success in any worker must reset the count. Touching the dict after
-- every success would be too slow. So a worker that sees a failure asks all workers to "watch" the peer, and workers report successes only
-- for watched peers.
--
-- A peer can also be ejected because it is "silent": it accepts connections, but does not respond to probes (hang_detector.lua).

-- Extra seconds of TTL (one day), so that a jump of the wall clock does not expire a key early. The key of an ejection therefore outlives
-- the ejection. To find out whether a peer is ejected, compare the stored time with the clock.
local CLOCK_JUMP_MARGIN = require "headgate.shared.clock_jump"
local tally = require "headgate.shared.tally"

local ceil, floor, match = math.ceil, math.floor, string.match

local _M = {}
local mt = { __index = _M }

-- The keys of a peer's entries in the dict. Each is one of these prefixes, followed by a peer_key such as "shop/web/80|10.0.0.1:8080".
--
-- The first three kinds of entries store a second number in their flags.
local EJECTED_UNTIL = "ejected/" -- the end of the ejection; flags: PAUSED or HUNG (see below) for a silent peer, otherwise 0
local EJECTION_COUNT = "times/" -- the number of recent ejections; flags: the time at which the count is forgotten
local FAILURE_COUNT = "failures/" -- the number of consecutive failures; flags: the time of the first failure
local WATCHED_UNTIL = "watch/"
local RESPONDED_AT = "responded/"
local SILENT_SINCE = "silent since/"
local SILENCE_COUNT = "silences/"
local UNREPORTED_RETURNS = "unreported/" -- 1 from the start of an ejection until a worker reports its end

-- Consecutive failures are forgotten this long after the first of them.
local FAILURE_SECONDS = 600
local EVENT_SECONDS = 60
-- After a failure, workers watch the peer for this long, and then until their next success.
local WATCH_SECONDS = 5
-- A worker that is more than this many events behind skips them, and reads the state of all peers again.
local MAX_EVENTS = 256
-- The duration of an ejection (its back-off) is randomly extended by up to this fraction, so that peers that were ejected together do not
-- return together.
local JITTER = 0.2
-- The back-off doubles with each recent ejection, up to this number of doublings.
local MAX_DOUBLINGS = 20
local SILENCE_SECONDS = 600

--- The two stages of a silent peer. At first, the peer counts as PAUSED, because it may only be busy with a garbage collection, and it
-- keeps its sticky sessions. If it stays silent, it counts as HUNG, and loses those sessions.
_M.PAUSED = 1
_M.HUNG = 2

function _M.new(deps)
    return setmetatable({
        dict = deps.dict, counters = deps.counters, now = deps.now, random = deps.random,
        last_read_event = 0,
    }, mt)
end

--- Tell all workers that a peer's state has changed. The entry "events" holds the latest number, and "event/N" the peer of event N.
function _M:publish(peer_key)
    local n = tally(self.dict, "events")
    if n then
        self.dict:safe_set("event/" .. n, peer_key, EVENT_SECONDS)
        self.counters:set_events(n)
    end
end

function _M:has_recent_event()
    return self.dict:get("event/" .. (self.dict:get("events") or 0)) ~= nil
end

--- Ask all workers to report the successes of a peer, for WATCH_SECONDS and then until their next success.
--
-- The dict entry stays for as long as the count of failures, which is far beyond the end of the watch. An idle worker that reads the entry
-- only after a minute must still report its next success, so that the count is reset.
function _M:watch(peer_key)
    local watch_ends_at = self.now() + WATCH_SECONDS
    local entry_ttl = FAILURE_SECONDS
    if self.dict:safe_set(WATCHED_UNTIL .. peer_key, watch_ends_at, entry_ttl) then
        self:publish(peer_key)
    end
end

--- @treturn number|nil the time at which the peer's latest watch ends, which may be in the past
function _M:watched_until(peer_key)
    return (self.dict:get(WATCHED_UNTIL .. peer_key))
end

--- Note that a watched peer has just responded to a client. hang_detector.lua takes that as proof that the peer does not hang.
function _M:note_response(peer_key)
    self.dict:safe_set(RESPONDED_AT .. peer_key, self.now(), EVENT_SECONDS)
end

function _M:responded_since(peer_key, time)
    -- Each worker caches the clock, so another worker's time may be a little behind.
    local clock_skew = 0.1
    local responded_at = self.dict:get(RESPONDED_AT .. peer_key) or -math.huge
    return responded_at >= time - clock_skew
end

local function failures_of(self, peer_key)
    local n, first_failure_at = self.dict:get(FAILURE_COUNT .. peer_key)
    if not n then
        return 0, false
    end
    local age = self.now() - (first_failure_at or 0)
    return n, age >= FAILURE_SECONDS
end

--- @treturn number the consecutive failures in all workers; 1 when they cannot be counted
function _M:record_failure(peer_key)
    local dict = self.dict
    local dict_key = FAILURE_COUNT .. peer_key
    local _, expired = failures_of(self, peer_key)
    if expired then
        dict:delete(dict_key)
    end
    -- Make sure that all workers watch the peer, so that their next success resets the count. Renew a watch that ends within a second.
    if (self:watched_until(peer_key) or 0) < self.now() + 1 then
        self:watch(peer_key)
    end
    -- The last argument becomes the entry's flags, but only if the entry is new. That records the time of the first failure.
    return tally(dict, dict_key, FAILURE_SECONDS, floor(self.now())) or 1
end

function _M:record_success(peer_key)
    self.dict:delete(FAILURE_COUNT .. peer_key)
end

--- @tparam table policy base and max, in seconds
function _M:back_off(ejection_count, policy)
    local doublings = math.min(ejection_count - 1, MAX_DOUBLINGS)
    return math.min(policy.base * 2 ^ doublings, policy.max) * (1 + JITTER * self.random())
end

local function recent_ejections(self, peer_key)
    local ejection_count, forget_at = self.dict:get(EJECTION_COUNT .. peer_key)
    if ejection_count and self.now() < (forget_at or 0) then
        return ejection_count
    end
    return 0
end

--- @tparam table policy the first and the longest duration of an ejection, base and max, in seconds
-- @treturn number the time at which the ejection ends
-- @treturn number|nil how often it was ejected recently; nil when another worker has already ejected it
function _M:eject(peer_key, policy, now)
    local dict = self.dict
    local dict_key = EJECTED_UNTIL .. peer_key
    local ejection_count = recent_ejections(self, peer_key) + 1
    local seconds = self:back_off(ejection_count, policy)
    local ends_at = now + seconds
    -- safe_add fails if the key exists. Either another worker has just ejected the peer, or the key is left from an earlier ejection.
    local stored, err = dict:safe_add(dict_key, ends_at, seconds + CLOCK_JUMP_MARGIN)
    if not stored and err == "exists" then
        local existing_end = self:ejected_until(peer_key)
        if existing_end then
            return existing_end, nil
        end
        stored = dict:safe_set(dict_key, ends_at, seconds + CLOCK_JUMP_MARGIN) -- the stored ejection has already ended
    end
    -- Remember the count during this ejection, and then for policy.max more seconds. If the peer fails again within that time, its next
    -- ejection is longer.
    local remember_seconds = seconds + policy.max
    local forget_at = ceil(now + remember_seconds)
    dict:safe_set(EJECTION_COUNT .. peer_key, ejection_count, remember_seconds + CLOCK_JUMP_MARGIN, forget_at)
    dict:safe_set(UNREPORTED_RETURNS .. peer_key, 1, remember_seconds + CLOCK_JUMP_MARGIN)
    dict:delete(FAILURE_COUNT .. peer_key)
    -- If the dict is full, the ejection is not published and applies only in this worker.
    if stored then
        self:publish(peer_key)
    end
    return ends_at, ejection_count
end

--- A silence does not count as an ejection for the back-off.
function _M:begin_silence(peer_key)
    self.dict:safe_set(SILENT_SINCE .. peer_key, self.now(), SILENCE_SECONDS + CLOCK_JUMP_MARGIN)
    self.dict:safe_set(UNREPORTED_RETURNS .. peer_key, 1, SILENCE_SECONDS + CLOCK_JUMP_MARGIN)
    tally(self.dict, SILENCE_COUNT .. peer_key, SILENCE_SECONDS)
end

--- @treturn number seconds since begin_silence(); infinite if the dict had no room for the time
function _M:silent_for(peer_key)
    return self.now() - (self.dict:get(SILENT_SINCE .. peer_key) or -math.huge)
end

--- Eject a silent peer until the time ends_at, or move the end of its ejection. To end the ejection at once, pass the current time.
-- @tparam number stage PAUSED or HUNG
function _M:set_silence(peer_key, ends_at, stage)
    local lifetime = math.max(0, ends_at - self.now()) + CLOCK_JUMP_MARGIN
    if self.dict:safe_set(EJECTED_UNTIL .. peer_key, ends_at, lifetime, stage) then
        self:publish(peer_key)
    end
end

function _M:end_early(peer_key, now)
    self:set_silence(peer_key, now, 0)
end

--- Unlike ejected_until(), this also returns an ejection that has ended.
-- @treturn number|nil the end of that ejection, which may be in the past
-- @treturn number|nil its stage, if the peer was silent
function _M:latest(peer_key)
    local ends_at, stage = self.dict:get(EJECTED_UNTIL .. peer_key)
    return ends_at, stage ~= 0 and stage or nil
end

function _M:ejected_until(peer_key)
    local ends_at = self.dict:get(EJECTED_UNTIL .. peer_key)
    if ends_at and ends_at > self.now() then
        return ends_at
    end
    return nil
end

--- Make sure that only one worker logs the end of an ejection. Workers may disagree on its time, because they can end it early.
-- @treturn boolean true only for the first caller
function _M:claim_return_report(peer_key)
    return not self:ejected_until(peer_key) and self.dict:incr(UNREPORTED_RETURNS .. peer_key, -1) == 0
end

--- @treturn number the number of recent ejections, including those for silence
-- @treturn number the number of consecutive failures
function _M:history(peer_key)
    local failures, expired = failures_of(self, peer_key)
    local silences = self.dict:get(SILENCE_COUNT .. peer_key) or 0
    return recent_ejections(self, peer_key) + silences, expired and 0 or failures
end

--- @treturn boolean false if events were missed. The caller must then read the state of every peer again.
function _M:read_events(on_event)
    local latest_event = self.dict:get("events") or 0
    local first_unread_event = self.last_read_event + 1
    self.last_read_event = latest_event
    -- Repair the copy of the latest number in `counters`. Two workers that publish at once may have written it in the wrong order.
    if self.counters:events() ~= latest_event then
        self.counters:set_events(latest_event)
    end
    if latest_event - first_unread_event >= MAX_EVENTS then
        return false
    end
    for n = first_unread_event, latest_event do
        local peer_key = self.dict:get("event/" .. n)
        if not peer_key then
            return false
        end
        on_event(peer_key)
    end
    return true
end

function _M.key(upstream_id, address)
    return upstream_id .. "|" .. address
end

function _M.split(peer_key)
    return match(peer_key, "^(.*)|([^|]*)$")
end

return _M

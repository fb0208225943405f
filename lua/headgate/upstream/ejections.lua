--- Shares the ejected peers among the workers. Each has a key in a shared dict, which holds the end
-- of its ejection. Events are numbered keys, and the last number is in shared memory. A worker
-- reads that number at each pick (1 ns) and the keys only after a change, so the next request
-- already knows of another worker's ejection.
--
-- Failures in a row are counted in the dict, too, and a success in any worker must reset them. To
-- keep successes cheap, workers report them only for peers that an event has asked them to watch.
local CLOCK_JUMP = require "headgate.shared.clock_jump"
local tally = require "headgate.shared.tally"

local ceil, floor, match = math.ceil, math.floor, string.match

local _M = {}
local mt = { __index = _M }

-- Consecutive failures are forgotten this long after the first of them.
local FAILURE_SECONDS = 600
local EVENT_SECONDS = 60
-- After a failure, workers watch the peer for this long, and then until their next success.
local WATCH_SECONDS = 5
local MAX_EVENTS = 256
-- A back-off grows by up to this share, so that peers that fell together do not return together.
local JITTER = 0.2
local MAX_DOUBLINGS = 20
-- How long it is remembered that a peer has been silent.
local SILENCE_SECONDS = 600

--- The two stages of a peer that does not respond to probes (hang_detector.lua). A paused peer
-- keeps its sticky sessions, and a hung one does not. An ejection after failures has no stage.
_M.PAUSED = 1
_M.HUNG = 2

--- @tparam table o dict: shared; counters: see shared/counters.lua; now: function() monotonic
--   seconds; random: as math.random
function _M.new(o)
    return setmetatable({
        dict = o.dict, counters = o.counters, now = o.now, random = o.random, seen = 0,
    }, mt)
end

--- Tell all workers that something about a key has changed. They learn it from news().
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

--- @treturn number|nil until when a peer is watched, or was last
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

--- Failures in a row of a peer, and whether they are too old to count.
local function failures_of(self, key)
    local n, begun = self.dict:get("failures/" .. key)
    return n or 0, n and self.now() - (begun or 0) >= FAILURE_SECONDS
end

--- Count a failure.
-- @tparam string key of the peer
-- @treturn number failures in a row, of all workers; 1 when they cannot be counted
function _M:failure(key)
    local dict, name, _, old = self.dict, "failures/" .. key, failures_of(self, key)
    if old then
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

--- How long a peer stays out.
-- @tparam number times it was ejected, with this one
-- @tparam table policy base, max: seconds
-- @treturn number seconds, up to max and its jitter
function _M:back_off(times, policy)
    local doublings = math.min(times - 1, MAX_DOUBLINGS)
    return math.min(policy.base * 2 ^ doublings, policy.max) * (1 + JITTER * self.random())
end

--- How often a peer was ejected recently. The count ends after a long healthy time.
local function times_of(self, key)
    local times, ends = self.dict:get("times/" .. key)
    return times and self.now() < (ends or 0) and times or 0
end

--- Eject a peer.
-- @tparam string key
-- @tparam table policy base, max: seconds
-- @tparam number now
-- @treturn number until when
-- @treturn number|nil how often it was ejected recently; nil when another worker did it
function _M:eject(key, policy, now)
    local dict, name = self.dict, "ejected/" .. key
    local times = times_of(self, key) + 1
    local seconds = self:back_off(times, policy)
    local until_when = now + seconds
    local ok, err = dict:safe_add(name, until_when, seconds + CLOCK_JUMP)
    if not ok and err == "exists" then
        local others = self:ejected(key)
        if others then
            return others, nil
        end
        ok = dict:safe_set(name, until_when, seconds + CLOCK_JUMP) -- that one is over
    end
    -- Where the dict is full, this worker ejects it for itself.
    local remembered = seconds + policy.max
    dict:safe_set("times/" .. key, times, remembered + CLOCK_JUMP, ceil(now + remembered))
    dict:delete("failures/" .. key)
    if ok then
        self:publish(key)
    end
    return until_when, times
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

--- Set when the ejection of a silent peer ends. The current time ends it at once.
-- @tparam number stage PAUSED or HUNG
function _M:set_silence(key, until_when, stage)
    local lifetime = math.max(0, until_when - self.now()) + CLOCK_JUMP
    if self.dict:safe_set("ejected/" .. key, until_when, lifetime, stage) then
        self:publish(key)
    end
end

--- @treturn number|nil the end of the peer's latest ejection, which may be in the past
-- @treturn number|nil its stage, if the peer was silent
function _M:latest(key)
    local until_when, stage = self.dict:get("ejected/" .. key)
    return until_when, stage ~= 0 and stage or nil
end

--- Until when a peer is out, if it is.
-- @treturn number|nil seconds
function _M:ejected(key)
    local until_when = self.dict:get("ejected/" .. key)
    return until_when and until_when > self.now() and until_when or nil
end

--- An ejection has ended, and only one worker should report that.
-- @treturn boolean it is this one
function _M:returned(key, until_when)
    local name = ("returned/%s/%d"):format(key, until_when * 1000)
    return self.dict:safe_add(name, true, EVENT_SECONDS) == true
end

--- What is known of a peer, for people.
-- @treturn number ejections recently
-- @treturn number failures in a row
function _M:history(key)
    local failures, old = failures_of(self, key)
    local silences = self.dict:get("silences/" .. key) or 0
    return times_of(self, key) + silences, old and 0 or failures
end

--- Read what happened since the last call.
-- @tparam function each function(key), called for each key that was published
-- @treturn boolean false when events are missing: look at every peer
function _M:news(each)
    local last = self.dict:get("events") or 0
    local from = self.seen + 1
    self.seen = last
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
        each(key)
    end
    return true
end

--- The key of a peer.
function _M.key(id, address)
    return id .. "|" .. address
end

--- @treturn string id
-- @treturn string address
function _M.split(key)
    return match(key, "^(.*)|([^|]*)$")
end

return _M

--- The runtime state of one upstream in this worker: which peers are ejected, in slow start or
-- full, and so which may be picked. A peer is one table that survives pushes. Algorithms read its
-- address, weight, blocked and share (docs/internals/data-plane.md). The files in runtime/ add the
-- methods for pushes, requests and reports.
local admission = require "headgate.upstream.admission"
local ejections = require "headgate.upstream.ejections"

local max = math.max
local ipairs, setmetatable = ipairs, setmetatable

local _M = {}
local runtime = {}
--- The fields and methods that the runtime state of every upstream has.
_M.class = runtime

-- From here on nginx may have made the answer itself; lower statuses are answers of peers.
local OWN_STATUS = 500
-- nginx's status of a request whose client left before the response.
local CLIENT_CLOSED = 499
_M.CLIENT_CLOSED = CLIENT_CLOSED
-- 10,000 hosts have 50,000 peers, and most never change. So defaults live in metatables.
-- spec/route/memory_spec.lua limits the memory.
local NONE = {}
local peer_mt = { __index = {
    mine = 0, weight = 1, gone = false, down = false, full = false, watched = false,
} }
-- All upstreams without limits share this one, which admits every request.
local OPEN = admission.new(nil, {})
runtime.ready, runtime.draining = NONE, NONE
runtime.out, runtime.slow, runtime.full, runtime.admission = NONE, NONE, NONE, OPEN
runtime.watched, runtime.counted, runtime.open = 0, 0, 0
-- The lowest status at which the log phase must look at a request.
runtime.alarm = CLIENT_CLOSED
runtime.unavailable = NONE
runtime.panic, runtime.limited, runtime.bounded, runtime.placed = false, false, false, false
runtime.tracked, runtime.busy, runtime.attentive, runtime.policies = false, false, false, false
runtime.reserve = false
-- No retry was made yet, and the default holds: nothing but requests is counted.
runtime.budget = false

-- Slow start begins with this share, because a peer without requests cannot show that it is
-- healthy.
local LEAST_SHARE = 0.1
local SHARE_SECONDS = 0.05

_M.NONE, _M.OPEN, _M.OWN_STATUS, _M.LEAST_SHARE = NONE, OPEN, OWN_STATUS, LEAST_SHARE

--- Set a field only if its value changes, so that a default is not copied into each table.
function _M.set(holder, field, value)
    if holder[field] ~= value then
        holder[field] = value
    end
end

--- The key of a peer in the dicts that all upstreams share.
function _M.key_of(self, p)
    return ejections.key(self.id, p.address)
end

function _M.by_address(self)
    local known = {}
    for _, peers in ipairs({ self.ready, self.draining }) do
        for _, p in ipairs(peers) do
            known[p.address] = p
        end
    end
    return known
end

--- The peers by address, with those that left and are still in flight. Made when it is needed.
function _M.known_of(self)
    local known = self.known
    if not known then
        known = _M.by_address(self)
        self.known = known
    end
    return known
end

--- A peer of which nothing is known but its address.
function _M.peer(address)
    return setmetatable({ address = address, blocked = false }, peer_mt)
end

local set, key_of = _M.set, _M.key_of

local function usable(peers)
    local up = 0
    for i = 1, #peers do
        if not peers[i].down then
            up = up + 1
        end
    end
    return up
end

--- At most half of the peers are ejected. Beyond that all are used (panic mode): a shared
-- dependency or the network has probably failed, and the rest would be overloaded.
-- @tparam boolean reserve there are others that can serve in place of all of these
-- @tparam table|false available a set, which gets the peers that are neither ejected nor down
local function settle_list(peers, reserve, available)
    local up, out = usable(peers), 0
    for i = 1, #peers do
        local p = peers[i]
        if p.until_when and (up == 0 or not p.down) then
            out = out + 1
        end
    end
    local panic = not reserve and out * 2 > (up > 0 and up or #peers)
    local open = 0
    for i = 1, #peers do
        local p = peers[i]
        local away = p.until_when ~= nil and not panic or p.down and (up > 0 or reserve)
        set(p, "blocked", away or p.full)
        open = open + (away and 0 or 1)
        if available and not away then
            available[p] = true
        end
    end
    return panic and out > 0, open
end
_M.settle_list = settle_list

--- Decide again which peers are blocked, after something happened to one of them.
function runtime:settle()
    local available = self.admission ~= OPEN and {} -- only admission.lua needs it
    local panic, open = settle_list(self.ready, self.reserve, available)
    if #self.ready == 0 or self.reserve and open == 0 then
        panic, open = settle_list(self.draining, false, available)
    else
        settle_list(self.draining, false, false)
    end
    self:settled(panic, open, available)
end

--- Store the outcome of settle().
-- @tparam number open how many peers get new requests
-- @tparam table|false available the set of those peers, if the upstream has limits
function runtime:settled(panic, open, available)
    set(self, "panic", panic)
    if available then
        self.open = open
        self.unavailable = {}
        for _, p in pairs(_M.known_of(self)) do
            if not available[p] then
                table.insert(self.unavailable, p)
            end
        end
    end
    self:list_busy()
end

--- The requests in flight to peers that get no new ones: ejected, down, draining or removed peers.
function runtime:load_of_unavailable()
    local sum = 0
    for i = 1, #self.unavailable do
        sum = sum + self.registry.load(self.unavailable[i])
    end
    return sum
end

--- List the peers that the clock or other workers will change.
function runtime:list_busy()
    local out, slow, full = {}, {}, {}
    for _, peers in ipairs({ self.ready, self.draining }) do
        for _, p in ipairs(peers) do
            out[#out + 1] = p.until_when and p or nil
            slow[#slow + 1] = p.slow_from and p or nil
            full[#full + 1] = p.full and p or nil
        end
    end
    local busy = #out + #slow + #full > 0
    if busy or self.busy then
        self.out, self.slow, self.full = out, slow, full
    end
    set(self, "busy", busy)
    self:watch_ends()
end

--- May the log phase leave at once when a request succeeded?
function runtime:watch_ends()
    set(self, "attentive", self.tracked or self.counted > 0 or self.admission.running > 0
        or self.watched > 0 or self.observer ~= nil)
end

local function come_back(self, p)
    local registry, when = self.registry, p.until_when
    p.until_when = nil
    set(p, "silence", nil)
    if self.slow_start then
        p.slow_from, p.share = when, LEAST_SHARE
    end
    if registry.ejections:returned(key_of(self, p), when) then
        self:note("returns")
        registry.log("endpoint ", p.address, " of ", self.id, " is back after its ejection")
    end
end

local function tend_out(self, now)
    local changed = false
    for _, p in ipairs(self.out) do
        if p.until_when and now >= p.until_when then
            come_back(self, p)
            changed = true
        end
    end
    return changed
end

local function tend_slow(self, now)
    local changed = false
    for i = 1, #self.slow do
        local p = self.slow[i]
        local passed = self.slow_start and (now - (p.slow_from or 0)) / self.slow_start or 1
        if passed >= 1 then
            p.share, p.slow_from, changed = nil, nil, true
        else
            p.share = max(LEAST_SHARE, passed)
        end
    end
    return changed
end

local function tend_full(self)
    local changed, load = false, self.registry.load
    for i = 1, #self.full do
        local p = self.full[i]
        if not self.peer_limit or load(p) < self.peer_limit then
            p.full, changed = false, true
        end
    end
    return changed
end

--- Apply the changes that time and other workers cause.
function runtime:tend()
    local now = self.registry.now()
    local changed = tend_out(self, now)
    if #self.slow > 0 and now - (self.shared_at or 0) >= SHARE_SECONDS then
        self.shared_at = now
        changed = tend_slow(self, now) or changed
    end
    changed = tend_full(self) or changed
    if changed then
        self:settle()
    end
end

--- Call this before a pick, to apply the ejections of other workers. Usually it costs one read.
function runtime:look()
    local registry = self.registry
    if registry.counters:events() ~= registry.ejections.seen then
        registry:read_news()
    end
    if self.busy then
        self:tend()
    end
end

--- Begin or stop reporting the successes of a peer to the other workers (ejections.lua).
function runtime:set_watched(p, watched)
    if p.watched ~= watched then
        p.watched = watched
        self.watched = self.watched + (watched and 1 or -1)
        self:watch_ends()
    end
end

--- Read what other workers have published about a peer.
-- @treturn boolean its ejection has changed, so settle() must follow
function runtime:refresh_peer(p)
    local shared = self.registry.ejections
    local key = key_of(self, p)
    local until_when, silence = shared:latest(key)
    local changed = false
    -- The ejection of a silent peer can end early, so a time in the past is news, too.
    if until_when and (p.silence or until_when > self.registry.now()) then
        changed = until_when ~= p.until_when
        p.until_when = until_when
        set(p, "silence", silence)
        if silence ~= ejections.PAUSED then -- a paused peer may still respond to its sessions
            self:set_watched(p, false)
            return changed
        end
    end
    local watched_until = shared:watched_until(key)
    if watched_until and watched_until ~= p.watched_until then
        p.watched_until = watched_until
        p.response_wanted = true
        self:set_watched(p, true)
    end
    return changed
end

--- Eject a peer in this worker until a given time.
-- @tparam number|nil silence the stage of a silent peer; see ejections.lua
function _M.put_out(self, p, until_when, silence)
    p.until_when = until_when
    set(p, "silence", silence)
    self:set_watched(p, false)
    self:settle()
end

--- Set the stage of a silent peer, and the end of its ejection, in all workers.
function runtime:set_silence(p, until_when, stage)
    self.registry.ejections:set_silence(key_of(self, p), until_when, stage)
    if p.silence == ejections.PAUSED and stage == ejections.HUNG then
        self.registry.log("endpoint ", p.address, " of ", self.id,
            " still does not respond: its sticky sessions move to other endpoints")
    end
    _M.put_out(self, p, until_when, stage)
end

--- Set the algorithm that wants to know how fast answers are, if it does.
function runtime:observe_by(algorithm)
    set(self, "observer", algorithm and algorithm.observe and algorithm or nil)
    self:watch_ends()
end

--- Is nothing in flight?
function runtime:idle()
    return self.counted <= 0 and self.admission.running <= 0 and not self.admission.queue.first
end

return _M

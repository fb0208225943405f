--- The runtime state of one upstream in this worker. It tracks which peers (endpoints) are ejected, in slow start or at their concurrency
-- limit, and so decides which peers may be picked.
--
-- When a peer's ejection ends, its slow start raises its share of the traffic from 10% to 100%.
--
-- A peer is a table that survives pushes. The load-balancing algorithms read four of its fields:
--   address, weight
--   blocked        the peer must not be picked, because it is ejected, down or full
--   share          during slow start, the fraction of its normal traffic that the peer gets
--
-- The algorithm "adaptive" adds cell_index, the peer's place in the shared memory of backlog.lua.
--
-- These fields of a peer say why it is blocked or in slow start:
--   slow_start_at  when its slow start began
--   ejected_until  when its ejection ends; nil if it is not ejected
--   silence        set only if it was ejected because it responds to nothing, not even to a probe (hang_detector.lua). It is first
--                  PAUSED, and the peer keeps its sticky sessions. If the silence lasts, it becomes HUNG, and the peer loses them.
--   down           the daemon has marked it as down
--   full           it is at its concurrency limit
--
-- Other files set these fields of a runtime:
--   id          the upstream's ID
--   registry    the worker's registry (peers.lua). It provides now(), log(), load(peer), which is the number of requests in flight
--               to a peer, and `ejections`, the health state that all workers share (ejections.lua).
--   slow_start  the duration of the slow start in seconds, if the upstream has one
--   peer_limit  the concurrency limit of each peer, if there is one
local admission = require "headgate.upstream.admission"
local ejections = require "headgate.upstream.ejections"

local max = math.max
local ipairs, setmetatable = ipairs, setmetatable

local _M = {}
local runtime = {}
_M.class = runtime

local CLIENT_CLOSED = 499
_M.CLIENT_CLOSED = CLIENT_CLOSED
-- 10,000 hosts have 50,000 peers, and most never change. To save memory, the default values of peers and runtimes live in metatables.
-- spec/route/memory_spec.lua checks the memory use.
local EMPTY_LIST = {}
local peer_mt = { __index = {
    own_in_flight = 0, -- this worker's requests in flight to the peer
    weight = 1,
    gone = false, -- the peer was removed from the upstream
    blocked = false, down = false, full = false,
    watched = false, -- this worker reports the peer's successful requests to the other workers; see set_watched
} }
-- All upstreams without concurrency limits share this instance, which admits every request.
local UNLIMITED_ADMISSION = admission.new(nil, {})

runtime.ready = EMPTY_LIST
runtime.draining = EMPTY_LIST -- peers such as terminating pods: they keep their sticky sessions, and stand in if no peer is ready
runtime.ejected_peers = EMPTY_LIST
runtime.slow_start_peers = EMPTY_LIST
runtime.full_peers = EMPTY_LIST
runtime.has_temporary_states = false -- whether any peer is in a temporary state: ejected, in slow start or full
runtime.panic = false -- whether ejections are ignored, because too many peers are ejected

runtime.admission = UNLIMITED_ADMISSION
runtime.has_peer_limit = false
runtime.has_concurrency_limit = false
runtime.waits_for_abandoned = false -- whether a request keeps its connection to the peer, and its slot, after its client has left
runtime.available_count = 0 -- how many peers accept new requests; only maintained for admission control
runtime.unavailable_peers = EMPTY_LIST -- the peers that accept no new requests; only maintained for admission control
runtime.counts_per_peer = false -- whether requests in flight are counted per peer
runtime.total_own_in_flight = 0 -- the sum of own_in_flight over all peers
runtime.has_peer_counters = false -- whether the peers have counters in shared memory, which sum up the counts of all workers

runtime.watched_peer_count = 0
-- When a request ends, the log phase reports it to the runtime. To save time, it normally skips the statuses below min_examined_status,
-- which cannot be failures. While examines_all_requests is true, it skips none.
runtime.examines_all_requests = false
runtime.min_examined_status = CLIENT_CLOSED
runtime.policies = false -- whether a route with its own timeouts or retries uses this upstream, so that the balancer must look them up
runtime.serves_upgrades = false -- whether a WebSocket has used this upstream, so that the balancer must look for an upgrade
runtime.serves_grpc = false -- whether a gRPC route has used this upstream, so that the log phase must look for a call's status
-- Whether the draining peers are a backup that takes over when no ready peer is available.
runtime.draining_is_backup = false
-- The retry budget, which limits the retries of all requests together. It is created at the first retry, and is false until then.
runtime.budget = false

-- Slow start begins with this share, because a peer without requests cannot show that it is
-- healthy.
local LEAST_SHARE = 0.1
local SHARE_UPDATE_SECONDS = 0.05

_M.NONE = EMPTY_LIST
_M.UNLIMITED_ADMISSION = UNLIMITED_ADMISSION
_M.LEAST_SHARE = LEAST_SHARE

--- Writing only on a change keeps a default value in the metatable, where it takes no memory.
function _M.set(holder, field, value)
    if holder[field] ~= value then
        holder[field] = value
    end
end

function _M.key_of(self, peer)
    return ejections.key(self.id, peer.address)
end

function _M.build_peer_index(self)
    local peer_index = {}
    for _, peers in ipairs({ self.ready, self.draining }) do
        for _, peer in ipairs(peers) do
            peer_index[peer.address] = peer
        end
    end
    return peer_index
end

--- Return the peers by address, including removed peers that still have requests in flight.
function _M.peers_by_address(self)
    local peer_index = self.peer_index
    if not peer_index then
        peer_index = _M.build_peer_index(self)
        self.peer_index = peer_index
    end
    return peer_index
end

function _M.peer(address)
    return setmetatable({ address = address, cell_index = false }, peer_mt)
end

local set, key_of = _M.set, _M.key_of

local function count_peers_that_are_up(peers)
    local up = 0
    for i = 1, #peers do
        if not peers[i].down then
            up = up + 1
        end
    end
    return up
end

--- If no other list of peers can take over as a backup, two exceptions keep the upstream from losing all its peers:
--   * If more than half of the peers are ejected, ejections are ignored (panic mode). A shared dependency or the network has probably
--     failed, and the remaining peers would be overloaded.
--   * If all peers are down, that flag is ignored.
-- @tparam boolean has_backup whether other peers can take over, so that all peers of this list may be blocked
-- @tparam table|false available_set an output: the set to which the peers that accept new requests are added; false if no set is needed
-- @treturn boolean whether the list is in panic mode
-- @treturn number how many peers accept new requests
local function update_blocked_in_list(peers, has_backup, available_set)
    -- Panic mode looks only at the peers that are up. If all peers are down, it looks at all of them.
    local up_count = count_peers_that_are_up(peers)
    local ejected_count = 0
    for i = 1, #peers do
        local peer = peers[i]
        local is_considered = up_count == 0 or not peer.down
        if is_considered and peer.ejected_until then
            ejected_count = ejected_count + 1
        end
    end
    local considered_count = up_count > 0 and up_count or #peers
    local panic = not has_backup and ejected_count * 2 > considered_count
    local others_can_take_over = up_count > 0 or has_backup
    local available_count = 0
    for i = 1, #peers do
        local peer = peers[i]
        local ejection_applies = peer.ejected_until ~= nil and not panic
        local down_and_replaceable = peer.down and others_can_take_over
        local unavailable = ejection_applies or down_and_replaceable
        -- A full peer is blocked for now, but still counts as available.
        set(peer, "blocked", unavailable or peer.full)
        if not unavailable then
            available_count = available_count + 1
            if available_set then
                available_set[peer] = true
            end
        end
    end
    return panic and ejected_count > 0, available_count
end
_M.update_blocked_in_list = update_blocked_in_list

local NO_BACKUP, DO_NOT_COLLECT = false, false

--- Call this after the state of any peer has changed.
function runtime:update_blocked()
    -- Only admission control needs the set of available peers.
    local has_limits = self.admission ~= UNLIMITED_ADMISSION
    local available_set = has_limits and {}
    local panic, available_count = update_blocked_in_list(self.ready, self.draining_is_backup, available_set)
    local needs_backup = self.draining_is_backup and available_count == 0
    if #self.ready == 0 or needs_backup then
        panic, available_count = update_blocked_in_list(self.draining, NO_BACKUP, available_set)
    else
        -- The draining peers serve only their sticky sessions. Those need current `blocked` flags too, but the peers do not count as
        -- available.
        update_blocked_in_list(self.draining, NO_BACKUP, DO_NOT_COLLECT)
    end
    self:store_availability(panic, available_count, available_set)
end

function runtime:store_availability(panic, available_count, available_set)
    set(self, "panic", panic)
    if available_set then
        self.available_count = available_count
        self.unavailable_peers = {}
        for _, peer in pairs(_M.peers_by_address(self)) do
            if not available_set[peer] then
                table.insert(self.unavailable_peers, peer)
            end
        end
    end
    self:rebuild_temporary_lists()
end

--- The requests in flight to peers that get no new ones: ejected, down, draining or removed peers.
function runtime:load_of_unavailable()
    local sum = 0
    for i = 1, #self.unavailable_peers do
        sum = sum + self.registry.load(self.unavailable_peers[i])
    end
    return sum
end

function runtime:rebuild_temporary_lists()
    local ejected, slow, full = {}, {}, {}
    for _, peers in ipairs({ self.ready, self.draining }) do
        for _, peer in ipairs(peers) do
            if peer.ejected_until then
                ejected[#ejected + 1] = peer
            end
            if peer.slow_start_at then
                slow[#slow + 1] = peer
            end
            if peer.full then
                full[#full + 1] = peer
            end
        end
    end
    local has_temporary_states = #ejected + #slow + #full > 0
    -- If the lists were and stay empty, keep the shared defaults, to save memory.
    if has_temporary_states or self.has_temporary_states then
        self.ejected_peers, self.slow_start_peers, self.full_peers = ejected, slow, full
    end
    set(self, "has_temporary_states", has_temporary_states)
    self:update_log_phase_needs()
end

function runtime:update_log_phase_needs()
    local has_counts = self.counts_per_peer or self.total_own_in_flight > 0 or self.admission.running > 0
    set(self, "examines_all_requests", has_counts or self.watched_peer_count > 0 or self.observer ~= nil)
end

local function end_ejection(self, peer)
    local registry = self.registry
    local ended_at = peer.ejected_until
    peer.ejected_until = nil
    set(peer, "silence", nil)
    if self.slow_start then
        peer.slow_start_at = ended_at
        peer.share = LEAST_SHARE
    end
    -- Every worker ends the ejection, but claim_return_report is true only for the first one, which counts and logs it.
    if registry.ejections:claim_return_report(key_of(self, peer)) then
        self:count_event("returns")
        registry.log("endpoint ", peer.address, " of ", self.id, " is back after its ejection")
    end
end

local function end_expired_ejections(self, now)
    local changed = false
    for _, peer in ipairs(self.ejected_peers) do
        if peer.ejected_until and now >= peer.ejected_until then
            end_ejection(self, peer)
            changed = true
        end
    end
    return changed
end

local function advance_slow_start(self, now)
    local changed = false
    for i = 1, #self.slow_start_peers do
        local peer = self.slow_start_peers[i]
        -- If a push has switched slow start off, the slow start is complete.
        local progress = 1
        if self.slow_start then
            progress = (now - (peer.slow_start_at or 0)) / self.slow_start
        end
        if progress >= 1 then
            peer.share = nil
            peer.slow_start_at = nil
            changed = true
        else
            peer.share = max(LEAST_SHARE, progress)
        end
    end
    return changed
end

local function unblock_full_peers(self)
    local load = self.registry.load
    local changed = false
    for i = 1, #self.full_peers do
        local peer = self.full_peers[i]
        if not self.peer_limit or load(peer) < self.peer_limit then
            peer.full = false
            changed = true
        end
    end
    return changed
end

-- Panic mode has ignored these ejections, because the peers probably shared a cause such as this host's link. They must not take effect
-- just because those of other peers have expired first. A peer that still fails is ejected again.
local function end_ignored_ejections(self, now)
    for _, peer in ipairs(self.ejected_peers) do
        if not peer.silence then
            self.registry.ejections:end_early(key_of(self, peer), now)
            peer.ejected_until = now
        end
    end
    end_expired_ejections(self, now)
    self:update_blocked()
end

function runtime:advance_temporary_states()
    local now = self.registry.now()
    local changed = end_expired_ejections(self, now)
    if #self.slow_start_peers > 0 and now - (self.shares_updated_at or 0) >= SHARE_UPDATE_SECONDS then
        self.shares_updated_at = now
        changed = advance_slow_start(self, now) or changed
    end
    changed = unblock_full_peers(self) or changed
    if changed then
        local had_panic = self.panic
        self:update_blocked()
        if had_panic and not self.panic then
            end_ignored_ejections(self, now)
        end
    end
end

--- Call this before a peer is picked, to apply the ejections of other workers. Usually it costs one read of a shared counter.
function runtime:sync_health()
    local registry = self.registry
    if registry.counters:events() ~= registry.ejections.last_read_event then
        registry:apply_events()
    end
    if self.has_temporary_states then
        self:advance_temporary_states()
    end
end

--- Begin or stop reporting the successes of a peer to the other workers. Reporting costs time, so a peer is "watched" only for a while:
--   * after a failure, so that a success resets the shared count of consecutive failures
--   * during a probe, so that a success proves that the peer does not hang
function runtime:set_watched(peer, watched)
    if peer.watched ~= watched then
        peer.watched = watched
        self.watched_peer_count = self.watched_peer_count + (watched and 1 or -1)
        self:update_log_phase_needs()
    end
end

--- @treturn boolean whether its ejection has changed. If so, the caller must call update_blocked().
function runtime:refresh_peer(peer)
    local shared_health = self.registry.ejections
    local key = key_of(self, peer)
    local ejected_until, published_silence = shared_health:latest(key)
    local changed = false
    -- If this worker knows the peer as ejected, adopt even an end that has passed, because that is how another worker ends an ejection
    -- early.
    if ejected_until and (peer.ejected_until or ejected_until > self.registry.now()) then
        changed = ejected_until ~= peer.ejected_until
        peer.ejected_until = ejected_until
        set(peer, "silence", published_silence)
        -- An ejected peer gets no requests, so there is nothing to watch. Only a PAUSED peer still gets those of its sticky sessions.
        if published_silence ~= ejections.PAUSED then
            self:set_watched(peer, false)
            return changed
        end
    end
    local watched_until = shared_health:watched_until(key)
    if watched_until and watched_until ~= peer.watched_until then
        peer.watched_until = watched_until
        peer.must_report_response = true -- that worker may be probing the peer, and needs to hear of its next response to a client
        self:set_watched(peer, true)
    end
    return changed
end

--- @tparam number|nil silence PAUSED or HUNG, or nil for an ejection after failures
function _M.eject_locally(self, peer, ejected_until, silence)
    peer.ejected_until = ejected_until
    set(peer, "silence", silence)
    self:set_watched(peer, false)
    self:update_blocked()
end

function runtime:set_silence(peer, ejected_until, silence)
    self.registry.ejections:set_silence(key_of(self, peer), ejected_until, silence)
    if peer.silence == ejections.PAUSED and silence == ejections.HUNG then
        self.registry.log("endpoint ", peer.address, " of ", self.id,
            " still does not respond: its sticky sessions move to other endpoints")
    end
    _M.eject_locally(self, peer, ejected_until, silence)
end

function runtime:set_observer(algorithm)
    local observes = algorithm and algorithm.observe
    set(self, "observer", observes and algorithm or nil)
    self:update_log_phase_needs()
end

function runtime:idle()
    return self.total_own_in_flight <= 0 and self.admission.running <= 0 and self.admission.queue.length.value <= 0
end

return _M

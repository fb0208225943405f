--- Applies the configuration that the daemon pushes to the runtime state of an upstream: its peers (endpoints), weights and limits.
--
-- `self` is always the runtime state of one upstream in this worker.
local admission = require "headgate.upstream.admission"
local budget = require "headgate.upstream.budget"
local clusters = require "headgate.upstream.runtime.clusters"
local ejections = require "headgate.upstream.ejections"
local slow_start = require "headgate.upstream.slow_start"
local base = require "headgate.upstream.runtime"

local new_table = require "table.new"
local ipairs, min, pairs = ipairs, math.min, pairs

local _M = {}
local runtime_class = base.class
local build_peer_index, key_of, peers_by_address = base.build_peer_index, base.key_of, base.peers_by_address
local shared_key = ejections.key
local set = base.set
local LEAST_SHARE, EMPTY = base.LEAST_SHARE, base.NONE
local UNLIMITED_ADMISSION = base.UNLIMITED_ADMISSION
local CLIENT_CLOSED = base.CLIENT_CLOSED

-- These must match the defaults of Ejection in gateway/model.
local DEFAULT_FAILURES, DEFAULT_BASE_MS, DEFAULT_MAX_MS = 3, 5000, 300000
local LOAD_AWARE_ALGORITHMS = { least_conn = true, p2c = true, ewma = true }
-- The numbers that a queue publishes (queue.lua), by the names of their counters, as in "shop/web/80|queue". Workers of the previous
-- release use the names too.
local QUEUE_COUNTERS = { queue = "length", ticket = "oldest", uploading = "uploading", newcomers = "newcomers" }

-- Return the pushed ejection settings with their defaults filled in. The second result is the lowest status that the log phase must
-- examine; it skips responses with a lower status to save time. That status is 499, unless the settings name a lower one, such as 429.
local function parse_ejection_settings(pushed)
    local statuses
    local lowest_status = CLIENT_CLOSED
    for _, status in ipairs(pushed.statuses or {}) do
        statuses = statuses or {}
        statuses[status] = true
        lowest_status = min(lowest_status, status)
    end
    return {
        off = pushed.off == true,
        failures = pushed.failures or DEFAULT_FAILURES,
        base = (pushed.baseMs or DEFAULT_BASE_MS) / 1000, -- the length of the first ejection, in seconds
        max = (pushed.maxMs or DEFAULT_MAX_MS) / 1000,
        statuses = statuses,
    }, lowest_status
end

runtime_class.ejection = parse_ejection_settings({})

local function ejection_settings_or_defaults(pushed)
    if not pushed then
        return runtime_class.ejection, CLIENT_CLOSED
    end
    return parse_ejection_settings(pushed)
end

--- The workers' total stays below the peer's concurrency limit, so that the peer always has a free thread for a new connection.
local function max_keepalive_per_worker(limit, workers)
    -- A single worker may use the whole limit, because no other worker needs a connection.
    return workers == 1 and limit or math.floor((limit - 1) / workers)
end

local function get_or_create_peer(self, peer_index, address)
    local peer = peer_index[address]
    if peer and not peer.gone then
        return peer
    end
    local registry = self.registry
    if peer then -- it was removed, and comes back before its last request has ended
        peer.gone = false
        peer.down = false
        peer.full = false
    else
        peer = base.peer(address)
        peer_index[address] = peer
    end
    -- refresh_peer reads the peer's ejection from the shared dict. Skip it if no worker has published any event yet, because no peer can be
    -- ejected then.
    if registry.counters:events() ~= 0 then
        self:refresh_peer(peer)
    end
    return peer
end

-- Every push calls this for every peer. peer.slow_start_at, the time at which the peer's last slow start began, keeps the same slow start
-- from beginning twice.
local function begin_slow_start(self, peer)
    local added_at = slow_start.added_at(self.registry.dict, self.id, peer.address)
    if added_at and added_at > (peer.slow_start_at or 0) then
        peer.slow_start_at = added_at
        peer.share = LEAST_SHARE
    end
end

--- @tparam table peer_index the existing peers by address. New peers are added to it.
-- @tparam table pushed_peers receives all peers of this list, by address
local function build_peer_list(self, addresses, weights, peer_index, pushed_peers)
    if not addresses or #addresses == 0 then
        return EMPTY
    end
    local list = new_table(#addresses, 0)
    for i, address in ipairs(addresses) do
        local peer = get_or_create_peer(self, peer_index, address)
        set(peer, "weight", weights and weights[i] or 1)
        set(peer, "down", false)
        set(peer, "pod", nil)
        if self.slow_start then
            begin_slow_start(self, peer)
        end
        pushed_peers[address] = peer
        list[i] = peer
    end
    return list
end

local function drop_removed_peers(self, peer_index, pushed_peers)
    local any_in_flight = false
    for address, peer in pairs(peer_index) do
        if not pushed_peers[address] then
            peer.gone = true
            peer.ejected_until = nil
            peer.share = nil
            peer.slow_start_at = nil
            set(peer, "silence", nil)
            self:set_watched(peer, false)
            local requests_in_flight = self.registry.load(peer)
            if requests_in_flight <= 0 then
                peer_index[address] = nil
            else
                any_in_flight = true
            end
        end
    end
    return any_in_flight
end

--- Set holder.counter to a shared counter, and write this worker's count into that counter. If the holder had another counter before, this
-- worker's count in the old one is set to 0. A nil counter only releases the old one.
local function assign_counter(counters, holder, counter, count)
    if counter ~= holder.counter then
        if holder.counter then
            counters:set(holder.counter, 0)
        end
        holder.counter = counter
        if counter then
            counters:set(counter, count)
        end
    end
end

--- Connect this worker's retry budget to the account in shared memory that all workers use. The worker that creates the account tells the
-- others, so that their requests add credit too.
local function connect_budget(self)
    local counters = self.registry.counters
    local key = shared_key(self.id, budget.NAME)
    local existed = counters:exists(key)
    local counter = counters:find(key)
    if counter then
        self.budget:share(counters:record(counter)) -- the account lives in the counter's block of shared memory
        if not existed then
            self.registry.ejections:publish(key)
        end
    end
end

--- A counter expires unless it is looked up again, so peers.lua also calls this periodically.
function _M.find_counters(self)
    local counters, admission_control = self.registry.counters, self.admission
    -- counts_per_peer says whether the peers should have counters, and has_peer_counters says whether they have them at the moment. The two
    -- differ after a push has switched counting on or off. If it is off, the peers' counters are released.
    if self.counts_per_peer or self.has_peer_counters then
        local find = self.peer_limit and counters.find_for_limit or counters.find
        for _, peer in pairs(peers_by_address(self)) do
            local counter = self.counts_per_peer and find(counters, key_of(self, peer)) or nil
            assign_counter(counters, peer, counter, peer.own_in_flight)
        end
        self.has_peer_counters = self.counts_per_peer
    end
    if admission_control ~= UNLIMITED_ADMISSION then
        local admitted_counter = admission_control.bounded and counters:find_for_limit(self.id) or nil
        assign_counter(counters, admission_control, admitted_counter, admission_control.running)
        local queue = admission_control.queue
        for name, field in pairs(QUEUE_COUNTERS) do
            local counter = admission_control.queue_size > 0 and counters:find_for_limit(shared_key(self.id, name)) or nil
            assign_counter(counters, queue[field], counter, queue[field].value)
        end
        queue:renew()
    end
    if self.budget then
        connect_budget(self)
    end
end

--- Until its first retry, an upstream needs no budget, and only counts its requests.
function _M.budget_of(self)
    if not self.budget then
        -- The budget starts with credit for this worker's earlier requests.
        self.budget = budget.new(self.registry, self.id, self.requests, self.since)
        self.budget:configure(self.pushed_budget)
        connect_budget(self)
    end
    return self.budget
end

function runtime_class:join_budget()
    local counters = self.registry.counters
    -- Creating a budget publishes an event. So if there has been no event at all, the lookup is unnecessary.
    if not self.budget and counters:events() ~= 0 and counters:exists(shared_key(self.id, budget.NAME)) then
        _M.budget_of(self)
    end
end

local function apply_limits(self, limits)
    if not limits and self.admission == UNLIMITED_ADMISSION then
        return
    end
    limits = limits or EMPTY
    if self.admission == UNLIMITED_ADMISSION then
        self.admission = admission.new(self, self.registry)
    end
    self.admission:configure(limits)
    self.peer_limit = limits.peer
    self.has_peer_limit = limits.peer ~= nil
    self.keepalive_share = limits.peer and max_keepalive_per_worker(limits.peer, self.registry.workers())
    self.has_concurrency_limit = self.admission.bounded
    self.waits_for_abandoned = self.admission.waits_for_abandoned
end

function _M.tracks_requests(config)
    return config.limits ~= nil or LOAD_AWARE_ALGORITHMS[config.algorithm] == true
end

local function apply_settings(self, config)
    set(self, "pushed_budget", config.budget)
    if self.budget then
        self.budget:configure(config.budget)
    end
    self:join_budget()
    local ejection, lowest_status = ejection_settings_or_defaults(config.ejection)
    set(self, "ejection", ejection)
    set(self, "min_examined_status", lowest_status)
    set(self, "slow_start", config.slowStartMs and config.slowStartMs / 1000)
    set(self, "counts_per_peer", _M.tracks_requests(config))
    apply_limits(self, config.limits)
    -- any_counted is one flag for all upstreams. While it is false, route/backend.lua skips the code that releases a request's count. The
    -- flag is never reset, because a counted request may still be running.
    self.registry.any_counted = self.registry.any_counted or self.counts_per_peer or self.has_concurrency_limit
end

local function apply_peers(self, config, peer_index)
    local pushed_peers = {}
    self.ready = build_peer_list(self, config.peers, config.weights, peer_index, pushed_peers)
    set(self, "draining", build_peer_list(self, config.draining, nil, peer_index, pushed_peers))
    set(self, "draining_is_backup", config.reserve == true and #self.draining > 0)
    for _, address in ipairs(config.down or EMPTY) do
        if pushed_peers[address] then
            pushed_peers[address].down = true
        end
    end
    -- A peer may be a NodePort with a single pod behind it. Consistent hashing and sticky sessions then need the pod's address, peer.pod.
    -- config.pods lists that address, or "", first for each ready peer and then for each draining peer.
    for i, pod in ipairs(config.pods or EMPTY) do
        local peer = self.ready[i] or self.draining[i - #self.ready]
        peer.pod = pod ~= "" and pod or nil
    end
    return pushed_peers
end

-- Peers that remain keep their state, such as ejections and requests in flight.
function runtime_class:update(config)
    -- Most upstreams do not store peer_index, to save memory, so it may have to be built from the lists. Do that before apply_peers
    -- replaces the lists, so that the index has the peers that this push removes.
    local peer_index = self.peer_index or build_peer_index(self)
    apply_settings(self, config)
    local pushed_peers = apply_peers(self, config, peer_index)
    local removed_peers_have_requests = drop_removed_peers(self, peer_index, pushed_peers)

    -- The index is needed after this update only if requests must look up their peer when they end, to decrement its count.
    local keeps_index = self.counts_per_peer or removed_peers_have_requests
    -- find_counters also needs the index if this push has switched counting off, because it must release the counter of every peer.
    local find_counters_needs_index = keeps_index or self.has_peer_counters
    if find_counters_needs_index then
        self.peer_index = peer_index
    end
    _M.find_counters(self)
    set(self, "peer_index", keeps_index and peer_index or nil)

    if config.clusters or self.clusters then
        clusters.update(self, config.clusters)
    end
    self:update_blocked()
end

return _M

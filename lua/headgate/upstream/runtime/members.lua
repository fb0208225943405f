--- Applies the configuration that the daemon pushes to the runtime state of an upstream: its peers (endpoints), weights and limits. The
-- entry point is the method update(), at the end of this file.
--
-- The `ready` peers normally get all new requests. The `draining` peers, such as terminating pods, keep their sticky sessions, and get new
-- requests only in place of the ready peers.
--
-- `self` is always the runtime state of one upstream in this worker. Through self.registry, it cooperates with the other workers:
--   * registry.counters are shared counters. Each worker writes its own number of requests in flight into one, and can read the sum.
--     So a limit of 100 requests applies to all workers together.
--   * registry.ejections carries events. A worker publishes one when it has created a retry budget, or has ejected a peer (taken it out
--     of service for a while after failed requests).
local admission = require "headgate.upstream.admission"
local budget = require "headgate.upstream.budget"
local clusters = require "headgate.upstream.runtime.clusters"
local ejections = require "headgate.upstream.ejections"
local slow_start = require "headgate.upstream.slow_start"
local base = require "headgate.upstream.runtime" -- defines the class of the runtime state, to which this file adds methods

local new_table = require "table.new"
local ipairs, min, pairs = ipairs, math.min, pairs

local _M = {}
local runtime_class = base.class -- the methods and default fields of every `self`
local build_peer_index, key_of, peers_by_address = base.build_peer_index, base.key_of, base.peers_by_address
local shared_key = ejections.key -- shared_key(upstream ID, name) gives "ID|name", the key of a counter or an event
local set = base.set -- set(table, field, value) assigns only if the value differs, so that default values take no memory
-- LEAST_SHARE is the fraction of its normal traffic with which a peer begins its slow start.
local LEAST_SHARE, EMPTY = base.LEAST_SHARE, base.NONE
local UNLIMITED_ADMISSION = base.UNLIMITED_ADMISSION -- self.admission enforces the concurrency limits; this default admits every request
local CLIENT_CLOSED = base.CLIENT_CLOSED -- nginx's status 499

-- These must match the defaults of Ejection in gateway/model.
local DEFAULT_FAILURES, DEFAULT_BASE_MS, DEFAULT_MAX_MS = 3, 5000, 300000
-- The algorithms that need to know the number of requests in flight.
local LOAD_AWARE_ALGORITHMS = { least_conn = true, p2c = true, ewma = true }

-- Return the pushed ejection settings with their defaults filled in. The second result is the lowest status that the log phase must
-- examine; it skips responses with a lower status to save time. That status is 499, unless the settings name a lower one, such as 429.
local function parse_ejection_settings(pushed)
    local statuses -- the set of statuses that count as failures, or nil
    local lowest_status = CLIENT_CLOSED
    for _, status in ipairs(pushed.statuses or {}) do
        statuses = statuses or {}
        statuses[status] = true
        lowest_status = min(lowest_status, status)
    end
    return {
        off = pushed.off == true,
        failures = pushed.failures or DEFAULT_FAILURES, -- this many consecutive failures eject a peer
        base = (pushed.baseMs or DEFAULT_BASE_MS) / 1000, -- the length of the first ejection, in seconds
        max = (pushed.maxMs or DEFAULT_MAX_MS) / 1000, -- the longest ejection
        statuses = statuses,
    }, lowest_status
end

-- The default settings, which all upstreams without their own settings share.
runtime_class.ejection = parse_ejection_settings({})

-- Like parse_ejection_settings, but return the shared defaults if the upstream has no settings of its own.
local function ejection_settings_or_defaults(pushed)
    if not pushed then
        return runtime_class.ejection, CLIENT_CLOSED
    end
    return parse_ejection_settings(pushed)
end

--- Return how many keepalive connections to one peer each worker may have. Their total stays below the peer's concurrency limit,
-- so that the peer always has a free thread for a new connection. For example, a limit of 100 and 32 workers give 3 each.
local function max_keepalive_per_worker(limit, workers)
    -- A single worker may use the whole limit, because no other worker needs a connection.
    return workers == 1 and limit or math.floor((limit - 1) / workers)
end

--- Return the existing peer with this address, or create one.
local function get_or_create_peer(self, peer_index, address)
    local peer = peer_index[address]
    if peer and not peer.gone then
        return peer
    end
    local registry = self.registry
    if peer then -- it was removed, and comes back before its last request has ended
        peer.gone = false
        peer.down = false
        peer.full = false -- it is not at its concurrency limit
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

-- Begin the slow start of a recently added peer, so that it first gets only a small part of its normal traffic. Every push calls this for
-- every peer. peer.slow_start_at, the time at which the peer's last slow start began, keeps the same slow start from beginning twice.
local function begin_slow_start(self, peer)
    local added_at = slow_start.added_at(self.registry.dict, self.id, peer.address)
    if added_at and added_at > (peer.slow_start_at or 0) then
        peer.slow_start_at = added_at
        peer.share = LEAST_SHARE
    end
end

--- Convert a list of addresses to a list of peers.
-- @tparam table|nil addresses
-- @tparam table|nil weights nil gives every peer the weight 1
-- @tparam table peer_index the existing peers by address. New peers are added to it.
-- @tparam table pushed_peers receives all peers of this list, by address
local function build_peer_list(self, addresses, weights, peer_index, pushed_peers)
    if not addresses or #addresses == 0 then
        return EMPTY
    end
    local list = new_table(#addresses, 0)
    for i, address in ipairs(addresses) do
        local peer = get_or_create_peer(self, peer_index, address)
        set(peer, "weight", weights and weights[i] or 1)
        -- apply_peers() sets these two fields again if the push has values for them.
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

--- Mark the peers that are not in `pushed_peers` as gone, and forget those that have no requests in flight.
-- Returns whether any removed peer still has requests in flight.
local function drop_removed_peers(self, peer_index, pushed_peers)
    local any_in_flight = false
    for address, peer in pairs(peer_index) do
        if not pushed_peers[address] then
            -- Forget the peer's ejection and its slow start.
            peer.gone = true
            peer.ejected_until = nil
            peer.share = nil
            peer.slow_start_at = nil
            set(peer, "silence", nil) -- this field is set while a peer is ejected for not responding to probes
            self:set_watched(peer, false) -- stop reporting its successful requests to the other workers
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

--- Set holder.counter to the shared counter named `key`, and write this worker's count into that counter. `holder` is a table such as a
-- peer. If the holder had another counter before, this worker's count in the old one is set to 0. A nil key only releases the old counter.
local function assign_counter(counters, holder, key, count)
    local counter = key and counters:find(key)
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

--- Connect this worker's retry budget to the account in shared memory that all workers use. The budget limits retries: each request adds a
-- little credit to the account, and each retry spends some. The worker that creates the account tells the others, so that their requests
-- add credit too.
local function connect_budget(self)
    local counters = self.registry.counters
    local key = shared_key(self.id, budget.NAME) -- such as "shop/web/80|retries"
    local existed = counters:exists(key)
    local counter = counters:find(key) -- creates the counter if it is missing
    if counter then
        self.budget:share(counters:record(counter)) -- the account lives in the counter's block of shared memory
        if not existed then
            self.registry.ejections:publish(key)
        end
    end
end

--- Assign the shared counters of the peers, the concurrency limit, the queue and the retry budget. A counter expires unless it is looked up
-- again, so peers.lua also calls this periodically.
function _M.find_counters(self)
    local counters, admission_control = self.registry.counters, self.admission
    -- counts_per_peer says whether the peers should have counters, and has_peer_counters says whether they have them at the moment. The two
    -- differ after a push has switched counting on or off. If it is off, the key is nil, which releases the peer's counter.
    if self.counts_per_peer or self.has_peer_counters then
        for _, peer in pairs(peers_by_address(self)) do
            local key = self.counts_per_peer and key_of(self, peer) or nil
            assign_counter(counters, peer, key, peer.own_in_flight)
        end
        self.has_peer_counters = self.counts_per_peer
    end
    if admission_control ~= UNLIMITED_ADMISSION then
        -- While any limit is configured (`bounded`), share the number of running requests.
        local admitted_key = admission_control.bounded and self.id or nil
        assign_counter(counters, admission_control, admitted_key, admission_control.running)
        -- With a queue, share two more numbers, each of which is wrapped in a table such as { value = 3 }:
        --   "<upstream ID>|queue"   how many requests wait
        --   "<upstream ID>|ticket"  the sequence number of the request that has waited longest
        for name, holder in pairs({ queue = admission_control.queue.length, ticket = admission_control.queue.oldest }) do
            local key = admission_control.queue_size > 0 and shared_key(self.id, name) or nil
            assign_counter(counters, holder, key, holder.value)
        end
    end
    if self.budget then
        connect_budget(self)
    end
end

--- Return the retry budget, and create it on first use. Until its first retry, an upstream needs no budget, and only counts its requests.
function _M.budget_of(self)
    if not self.budget then
        -- The budget starts with credit for this worker's earlier requests. It has sent self.requests of them since the time self.since.
        self.budget = budget.new(self.registry, self.id, self.requests, self.since)
        self.budget:configure(self.pushed_budget)
        connect_budget(self)
    end
    return self.budget
end

--- Start using the shared retry budget if another worker has created it.
function runtime_class:join_budget()
    local counters = self.registry.counters
    -- Creating a budget publishes an event. So if there has been no event at all, the lookup is unnecessary.
    if not self.budget and counters:events() ~= 0 and counters:exists(shared_key(self.id, budget.NAME)) then
        _M.budget_of(self)
    end
end

-- Apply the pushed concurrency limits, or remove them if `limits` is nil.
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
end

--- Does a pushed upstream need to know how many requests each of its peers has in flight?
function _M.tracks_requests(config)
    return config.limits ~= nil or LOAD_AWARE_ALGORITHMS[config.algorithm] == true
end

-- Apply the settings of a pushed upstream, other than its peers.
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

-- Replace the lists of ready and draining peers, and add new peers to peer_index. Return the peers that the push lists, by address.
local function apply_peers(self, config, peer_index)
    local pushed_peers = {}
    self.ready = build_peer_list(self, config.peers, config.weights, peer_index, pushed_peers)
    set(self, "draining", build_peer_list(self, config.draining, nil, peer_index, pushed_peers))
    set(self, "draining_is_backup", config.reserve == true and #self.draining > 0) -- they take over if no ready peer is available
    for _, address in ipairs(config.down or EMPTY) do
        if pushed_peers[address] then
            pushed_peers[address].down = true
        end
    end
    -- A peer may be a NodePort with a single pod behind it. Consistent hashing and sticky sessions then need the pod's address, peer.pod.
    -- config.pods lists that address, or "", first for each ready peer and then for each draining peer. With 2 ready peers, the third entry
    -- belongs to the first draining peer.
    for i, pod in ipairs(config.pods or EMPTY) do
        local peer = self.ready[i] or self.draining[i - #self.ready]
        peer.pod = pod ~= "" and pod or nil
    end
    return pushed_peers
end

-- Apply a pushed upstream. Peers that remain keep their state, such as ejections and requests in flight.
function runtime_class:update(config)
    -- peer_index maps each address to its peer. Most upstreams do not store it, to save memory, so it may have to be built from the lists.
    -- Do that before apply_peers replaces the lists, so that the index has the peers that this push removes.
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
    set(self, "peer_index", keeps_index and peer_index or nil) -- drops an index that only find_counters has needed

    if config.clusters or self.clusters then
        clusters.update(self, config.clusters) -- the peers are, or were, spread over several Kubernetes clusters
    end
    self:update_blocked() -- decides which peers may be picked
end

return _M

--- Applies a push to the runtime state of an upstream: its peers, weights and limits.
local admission = require "headgate.upstream.admission"
local budget = require "headgate.upstream.budget"
local clusters = require "headgate.upstream.runtime.clusters"
local ejections = require "headgate.upstream.ejections"
local slow_start = require "headgate.upstream.slow_start"
local base = require "headgate.upstream.runtime"

local new_table = require "table.new"
local ipairs, min, pairs = ipairs, math.min, pairs

local _M = {}
local runtime = base.class
local by_address, key_of, known_of, set = base.by_address, base.key_of, base.known_of, base.set
local LEAST_SHARE, NONE, OPEN = base.LEAST_SHARE, base.NONE, base.OPEN
local CLIENT_CLOSED = base.CLIENT_CLOSED

-- Ejection of gateway/model.
local DEFAULT_FAILURES, DEFAULT_BASE_MS, DEFAULT_MAX_MS = 3, 5000, 300000
-- Algorithms that ask for the requests in flight.
local LOAD = { least_conn = true, p2c = true, ewma = true }

local function read_ejection(pushed)
    local statuses, alarm
    for _, s in ipairs(pushed.statuses or {}) do
        statuses = statuses or {}
        statuses[s] = true
        alarm = min(alarm or CLIENT_CLOSED, s)
    end
    return {
        off = pushed.off == true, failures = pushed.failures or DEFAULT_FAILURES,
        base = (pushed.baseMs or DEFAULT_BASE_MS) / 1000,
        max = (pushed.maxMs or DEFAULT_MAX_MS) / 1000, statuses = statuses,
    }, alarm or CLIENT_CLOSED
end

runtime.ejection = read_ejection({})

local function ejection_of(pushed)
    if not pushed then
        return runtime.ejection, CLIENT_CLOSED
    end
    return read_ejection(pushed)
end

--- How many keepalive connections to one peer each worker may have. Together they stay below the
-- limit, so the peer always has a thread for a new connection: 3 each for 100 and 32 workers.
local function keepalive_share(limit, workers)
    return workers == 1 and limit or math.floor((limit - 1) / workers)
end

--- A table for a peer: the one that there was, or a new one.
local function peer_of(self, known, address)
    local p = known[address]
    if p and not p.gone then
        return p
    end
    local registry = self.registry
    if p then
        p.gone, p.down, p.full = false, false, false
    else
        p = base.peer(address)
        known[address] = p
    end
    -- Without any event, no peer was ever ejected.
    if registry.counters:events() ~= 0 then
        self:refresh_peer(p)
    end
    return p
end

local function begin_slow_start(self, p)
    local added_at = slow_start.added_at(self.registry.dict, self.id, p.address)
    if added_at and added_at > (p.slow_from or 0) then
        p.slow_from = added_at
        p.share = LEAST_SHARE
    end
end

--- The peers of a list that was pushed.
-- @tparam table|nil addresses
-- @tparam table|nil weights nil: all are 1
-- @tparam table known by address: peers that there were, and from now on these
-- @tparam table kept by address: gets these
local function list_of(self, addresses, weights, known, kept)
    if not addresses or #addresses == 0 then
        return NONE
    end
    local list = new_table(#addresses, 0)
    for i, address in ipairs(addresses) do
        local p = peer_of(self, known, address)
        set(p, "weight", weights and weights[i] or 1)
        set(p, "down", false)
        set(p, "pod", nil)
        if self.slow_start then
            begin_slow_start(self, p)
        end
        kept[address] = p
        list[i] = p
    end
    return list
end

--- Drop removed peers as soon as they have no requests in flight.
local function forget(self, known, kept)
    local left = false
    for address, p in pairs(known) do
        if not kept[address] then
            p.gone, p.until_when, p.share, p.slow_from = true, nil, nil, nil
            set(p, "silence", nil)
            self:set_watched(p, false)
            if self.registry.load(p) <= 0 then
                known[address] = nil
            else
                left = true
            end
        end
    end
    return left
end

--- Give a holder the shared counter of a key, or release its counter if the key is nil.
local function place(counters, holder, key, count)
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

--- Connect the retry budget to the account that all workers share. The worker that opens the
-- account tells the others, because their requests earn credit, too.
local function share_budget(self)
    local counters = self.registry.counters
    local key = ejections.key(self.id, budget.NAME)
    local existed = counters:exists(key)
    local counter = counters:find(key)
    if counter then
        self.budget:share(counters:record(counter))
        if not existed then
            self.registry.ejections:publish(key)
        end
    end
end

--- Find the counters in which requests are counted for all workers.
function _M.find_counters(self)
    local counters, a = self.registry.counters, self.admission
    if self.tracked or self.placed then
        for _, p in pairs(known_of(self)) do
            place(counters, p, self.tracked and key_of(self, p) or nil, p.mine)
        end
        self.placed = self.tracked
    end
    if a ~= OPEN then
        place(counters, a, a.bounded and self.id or nil, a.running)
        for name, field in pairs({ queue = a.queue.length, ticket = a.queue.oldest }) do
            local key = a.queue_size > 0 and ejections.key(self.id, name) or nil
            place(counters, field, key, field.value)
        end
    end
    if self.budget then
        share_budget(self)
    end
end

--- The retry budget, made when it is needed: until then it would only count requests.
function _M.budget_of(self)
    if not self.budget then
        self.budget = budget.new(self.registry, self.id, self.requests, self.since)
        self.budget:configure(self.pushed_budget)
        share_budget(self)
    end
    return self.budget
end

--- Use the shared retry budget if another worker has begun to.
function runtime:join_budget()
    local counters = self.registry.counters
    if not self.budget and counters:events() ~= 0
        and counters:exists(ejections.key(self.id, budget.NAME)) then
        _M.budget_of(self)
    end
end

local function limit(self, limits)
    if not limits and self.admission == OPEN then
        return
    end
    limits = limits or NONE
    if self.admission == OPEN then
        self.admission = admission.new(self, self.registry)
    end
    self.admission:configure(limits)
    self.peer_limit, self.limited = limits.peer, limits.peer ~= nil
    self.keepalive_share = limits.peer and keepalive_share(limits.peer, self.registry.workers())
    self.bounded = self.admission.bounded
end

--- Does a pushed upstream need to know how many requests each of its peers has in flight?
function _M.tracks_requests(decoded)
    return decoded.limits ~= nil or LOAD[decoded.algorithm] == true
end

function runtime:update(decoded)
    local known, kept = self.known or by_address(self), {}
    set(self, "pushed_budget", decoded.budget)
    if self.budget then
        self.budget:configure(decoded.budget)
    end
    self:join_budget()
    local ejection, alarm = ejection_of(decoded.ejection)
    set(self, "ejection", ejection)
    set(self, "alarm", alarm)
    set(self, "slow_start", decoded.slowStartMs and decoded.slowStartMs / 1000)
    set(self, "tracked", _M.tracks_requests(decoded))
    limit(self, decoded.limits)
    -- This is never reset, because a counted request may still be running.
    self.registry.any_counted = self.registry.any_counted or self.tracked or self.bounded
    self.ready = list_of(self, decoded.peers, decoded.weights, known, kept)
    set(self, "draining", list_of(self, decoded.draining, nil, known, kept))
    set(self, "reserve", decoded.reserve == true and #self.draining > 0)
    for _, address in ipairs(decoded.down or NONE) do
        if kept[address] then
            kept[address].down = true
        end
    end
    for i, pod in ipairs(decoded.pods or NONE) do
        local peer = self.ready[i] or self.draining[i - #self.ready]
        peer.pod = pod ~= "" and pod or nil
    end
    local left = forget(self, known, kept)
    if self.tracked or self.placed or left then
        self.known = known
    end
    _M.find_counters(self)
    set(self, "known", (self.tracked or left) and known or nil)
    if decoded.clusters or self.clusters then
        clusters.update(self, decoded.clusters)
    end
    self:settle()
end

return _M

--- Holds the runtime state of all upstreams of this worker (runtime.lua), the ejections and
-- counters that the workers share, and their periodic upkeep.
local BUDGET = require("headgate.upstream.budget").NAME
local ejections = require "headgate.upstream.ejections"
local base = require "headgate.upstream.runtime"
require "headgate.upstream.runtime.describe"
local members = require "headgate.upstream.runtime.members"
local requests = require "headgate.upstream.runtime.requests"

local find = string.find
local ipairs, pairs = ipairs, pairs

local _M = {
    ADMITTED = requests.ADMITTED, REFUSED = requests.REFUSED, TIMED_OUT = requests.TIMED_OUT,
    TOO_LARGE = requests.TOO_LARGE, NO_HTTP = requests.NO_HTTP,
}
local mt = { __index = _M }
local known_of = base.known_of
local NO_HTTP, NONE = requests.NO_HTTP, base.NONE

-- Counters must be renewed at least every ten minutes (shared/counters.lua).
local RENEW_SECONDS = 60
-- A worker may have 10,000 upstreams, each of which takes locks of dicts: others run in between.
local RENEWED_PER_YIELD = 100
local LISTED_PER_YIELD = 500

local function nothing() end
local function one() return 1 end
local function run_only_when_called(cleanup) return cleanup end

--- @tparam table o dict: shared; counters: see shared/counters.lua; now: function() monotonic
--   seconds; random: as math.random; log: function(...); semaphore: ngx.semaphore. Optional are
--   workers: ngx.worker.count; get: reads variables of nginx; client_closed: function() reports
--   whether the current client has left; lacks_ports: see source_ports.lua; on_abandoned:
--   function(runtime, peer, get), called when a client has left before the peer's response;
--   defer: see shared/cleanups.lua
-- @treturn table
function _M.new(o)
    local self = {
        dict = o.dict, counters = o.counters, now = o.now, random = o.random, log = o.log,
        semaphore = o.semaphore, any_counted = false, runtimes = {}, renewed = o.now(),
        reported = {},
        workers = o.workers or one,
        get = o.get or nothing,
        client_closed = o.client_closed or nothing,
        defer = o.defer or run_only_when_called,
        lacks_ports = o.lacks_ports or nothing,
        on_abandoned = o.on_abandoned or nothing,
        ejections = ejections.new({
            dict = o.dict, counters = o.counters, now = o.now, random = o.random,
        }),
    }
    -- The registry is stored once in the class, not in each upstream.
    local class = { registry = self }
    for name, value in pairs(base.class) do
        class[name] = value
    end
    self.class = { __index = class }
    --- The requests in flight to a peer, over all workers if they are counted.
    function self.load(peer)
        local counter = peer.counter
        return counter and self.counters:sum(counter) or peer.mine
    end
    return setmetatable(self, mt)
end

local function new_runtime(self, id)
    -- The four fields that every upstream needs: a fifth would double the table.
    return setmetatable({ id = id, ready = NONE, requests = 0, since = self.now() }, self.class)
end

--- Get the runtime state of an upstream, and apply what was pushed.
-- @tparam string id
-- @tparam table decoded the pushed upstream
-- @treturn table with ready, draining: new lists of the tables of its peers
function _M:runtime(id, decoded)
    local own = self.runtimes[id]
    if not own then
        own = new_runtime(self, id)
        self.runtimes[id] = own
    end
    own:update(decoded)
    return own
end

--- Do what runtime:describe() does, for an upstream that has no runtime state in this worker.
-- @tparam string id
-- @tparam table decoded the pushed upstream
-- @tparam boolean|nil has_ejection one of its peers is ejected; see used()
-- @treturn table|nil nil if the pushed upstream is invalid
function _M:describe_unloaded(id, decoded, has_ejection)
    if has_ejection or decoded.down or members.tracks_requests(decoded) then
        local temporary = new_runtime(self, id)
        return pcall(temporary.update, temporary, decoded) and temporary:describe() or nil
    end
    return {
        upstream = id, peers = #(decoded.peers or NONE) + #(decoded.draining or NONE),
        down = 0, ejected = 0, panic = false, queued = 0,
    }
end

--- Read the shared state of every peer again, because this worker has missed events.
function _M:look_at_all()
    for _, own in pairs(self.runtimes) do
        for _, peers in ipairs({ own.ready, own.draining }) do
            for _, p in ipairs(peers) do
                own:refresh_peer(p)
            end
        end
        own:join_budget()
        own:settle()
    end
end

--- Apply what other workers have published: ejections, peers to watch, and retry budgets.
function _M:read_news()
    local complete = self.ejections:news(function(key)
        local id, address = ejections.split(key)
        local own = self.runtimes[id]
        if own and address == BUDGET then
            own:join_budget()
            return
        end
        local p = own and known_of(own)[address]
        if p and not p.gone and own:refresh_peer(p) then
            own:settle()
        end
    end)
    if not complete then
        self:look_at_all()
    end
end

--- A request ended (log phase).
-- @tparam string id what stood in $headgate_upstream
-- @tparam number status
-- @tparam function get reads variables of nginx
function _M:finished(id, status, get)
    -- Another worker may have seen the peer fail while this request was in flight.
    if self.counters:events() ~= self.ejections.seen then
        self:read_news()
    end
    local own = self.runtimes[id]
    if own and (own.attentive or status >= own.alarm or status == NO_HTTP) then
        requests.finish(own, status, get)
    end
end

--- Has the upstream had requests since this worker last reported it as used?
local function used(self, own)
    return own.requests ~= (self.reported[own.id] or 0)
end

local function renew(self, ids, yield)
    for i, id in ipairs(ids) do
        local own = self.runtimes[id]
        if own then
            members.find_counters(own)
        end
        if own and used(self, own) then
            self.reported[id] = own.requests
            self.dict:safe_set("used/" .. id, true, 2 * RENEW_SECONDS)
        end
        if i % RENEWED_PER_YIELD == 0 then
            yield()
        end
    end
end

--- Update all upstreams, used or not. Runs in a timer.
-- @tparam function exists function(id) reports whether the upstream is still pushed; nil: unchanged
-- @tparam function yield lets others run
function _M:sweep(exists, yield)
    self.counters:ensure_slot()
    if self.counters:events() ~= self.ejections.seen then
        self:read_news()
    end
    local now = self.now()
    local renewing = now - self.renewed >= RENEW_SECONDS
    local ids = (exists or renewing) and {}
    for id, own in pairs(self.runtimes) do
        if own.busy then
            own:tend()
        end
        if ids then
            ids[#ids + 1] = id
        end
    end
    if exists then
        for i, id in ipairs(ids) do
            local own = self.runtimes[id]
            if own and not exists(id) and own:idle() then
                self.runtimes[id], self.reported[id] = nil, nil
            end
            if i % 1000 == 0 then
                yield()
            end
        end
    end
    if renewing then
        self.renewed = now
        renew(self, ids, yield)
    end
end

--- Find the upstreams that some worker has used recently, or that have an ejected peer.
-- @tparam function|nil yield lets others run
-- @treturn table list of their IDs. It is not sorted, because a sort cannot yield.
-- @treturn table set of the IDs that have an ejected peer
function _M:used(yield)
    yield = yield or nothing
    local ids, list, with_ejection = {}, {}, {}
    for id, own in pairs(self.runtimes) do
        if used(self, own) then
            ids[id] = true
        end
    end
    for i, key in ipairs(self.dict:get_keys(0)) do
        if i % LISTED_PER_YIELD == 0 then
            yield()
        end
        local _, slash = find(key, "^used/")
        if slash then
            ids[key:sub(slash + 1)] = true
        end
        _, slash = find(key, "^ejected/")
        if slash and self.ejections:ejected(key:sub(slash + 1)) then
            local id = ejections.split(key:sub(slash + 1)) or ""
            ids[id] = true
            with_ejection[id] = true
        end
    end
    for id in pairs(ids) do
        list[#list + 1] = id
    end
    return list, with_ejection
end

--- Report and reset what this worker has counted.
-- @tparam function each function(id, counts), with retries, refused (retries that the budget did
--   not allow), ejections, returns, broken (503 of the circuit breaker), overflowed (503 of the
--   queue); all of them of this worker
function _M:take_counts(each)
    for id, own in pairs(self.runtimes) do
        local counts = own.counts
        if counts then
            each(id, counts)
            own.counts = nil
        end
    end
end

return _M

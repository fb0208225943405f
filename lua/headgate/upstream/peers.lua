--- A worker's registry of upstreams and their peers (endpoints). It holds the "runtime" of each upstream, an object that tracks the health
-- and load of its peers (runtime.lua). A worker creates a runtime when it first loads the upstream, so it may have none for some upstreams.
--
-- The registry also keeps the runtimes in step with the other workers.

-- The worker that creates a budget publishes an event with this name in place of the peer's address, as in "shop/web/80|retries".
local RETRY_BUDGET_EVENT = require("headgate.upstream.budget").NAME
local TICKET_PREFIX = require("headgate.upstream.queue").TICKET_PREFIX
local admission = require "headgate.upstream.admission"
local ejections = require "headgate.upstream.ejections"
local runtime_module = require "headgate.upstream.runtime"
require "headgate.upstream.runtime.describe" -- adds the method describe() to all runtimes
local members = require "headgate.upstream.runtime.members"
local requests = require "headgate.upstream.runtime.requests"

local find = string.find
local ipairs, pairs = ipairs, pairs

local _M = {
    ADMITTED = requests.ADMITTED, REFUSED = requests.REFUSED, TIMED_OUT = requests.TIMED_OUT,
    TOO_LARGE = requests.TOO_LARGE,
    NO_HTTP = requests.NO_HTTP,
}
local mt = { __index = _M }
local peers_by_address = runtime_module.peers_by_address
local NO_HTTP, EMPTY_LIST = requests.NO_HTTP, runtime_module.NONE

-- The time between two renewals of the shared counters. shared/counters.lua needs a renewal at least every ten minutes.
local RENEW_SECONDS = 60
-- A worker may have 10,000 upstreams, and the work for each one locks shared dicts. So long loops yield after this many items, to let
-- requests run.
local RENEWED_PER_YIELD = 100
local LISTED_PER_YIELD = 500
local SWEPT_PER_YIELD = 1000

local ALL_KEYS = 0
local TICKET_PATTERN = "^" .. TICKET_PREFIX
local LOWEST_ERROR_STATUS, TOO_MANY_REQUESTS, LOWEST_SERVER_ERROR = 400, 429, 500
local GRPC_OK = "0"
-- UNKNOWN, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS, which stand for 429 and 5xx.
local GRPC_SERVER_ERRORS = { ["2"] = true, ["4"] = true, ["8"] = true, ["12"] = true, ["13"] = true, ["14"] = true, ["15"] = true }

local function noop() end
local function single_worker() return 1 end
-- The default for `defer` registers nothing. It returns the cleanup, which the caller must then run itself.
local function run_only_when_called(cleanup) return cleanup end

--- @tparam table deps
--   dict           the shared dict for the state of peers
--   counters       the counters that all workers share, for example of requests in flight (shared/counters.lua)
--   now            function() returns monotonic seconds
--   random         math.random
--   log            function(...) writes to the error log
--   semaphore      ngx.semaphore
--   turns          the order of a fair queue (turns.lua)
-- These dependencies are optional:
--   backlog        estimates how far each peer is behind (backlog.lua); without it, "adaptive" is plain round robin
--   workers        ngx.worker.count
--   get            reads an nginx variable
--   client_closed  function() reports whether the current client has disconnected
--   set_reason     function(reason) sets the failure reason of the current request, or clears it with ""
--   lacks_ports    detects that the source ports are exhausted; see source_ports.lua
--   on_abandoned   function(runtime, peer, get), called when a client has left before the peer's response
--   is_body_unsent function(bytes_sent) reports whether a try has left a part of the request's body unsent; see cut_uploads.lua
--   on_cut_upload  function(runtime, peer), called in place of counting a failure if the peer has closed the connection at that point
--   defer          function(cleanup) makes sure that cleanup runs by the end of the current request (shared/cleanups.lua)
--   refresh        function(id) applies the latest push to the runtime of an upstream. It returns true if the upstream is deleted, and
--                  the balancer has none of its last peers either.
function _M.new(deps)
    local self = {
        dict = deps.dict, counters = deps.counters, now = deps.now, random = deps.random, log = deps.log,
        semaphore = deps.semaphore, is_body_unsent = deps.is_body_unsent, on_cut_upload = deps.on_cut_upload,
        backlog = deps.backlog, turns = deps.turns,
        runtimes = {}, -- by upstream ID
        queued_uploads = {}, -- see release_slow_uploads() in admission.lua
        busy_deleted = {}, -- for each deleted upstream whose runtime still has requests, the function `exists` of sweep()
        any_counted = false, -- tells the router that some upstream counts its requests in flight; set by runtime/members.lua
        renewed_at = deps.now(), -- when sweep() last renewed the shared counters
        -- Once a minute, a worker tells the others which upstreams have had new requests. This is each upstream's request count at that
        -- time, by upstream ID.
        reported_requests = {},
        workers = deps.workers or single_worker,
        get = deps.get or noop,
        client_closed = deps.client_closed or noop,
        defer = deps.defer or run_only_when_called,
        refresh = deps.refresh or noop,
        set_reason = deps.set_reason or noop,
        lacks_ports = deps.lacks_ports or noop,
        on_abandoned = deps.on_abandoned or noop,
        ejections = ejections.new({
            dict = deps.dict, counters = deps.counters, now = deps.now, random = deps.random,
        }),
    }
    -- Every runtime needs the field `registry`. To save memory, a runtime inherits that field through its metatable instead of storing it.
    -- So copy the methods and default values of runtimes into a new class that also has this field.
    local class = { registry = self }
    for name, value in pairs(runtime_module.class) do
        class[name] = value
    end
    self.runtime_metatable = { __index = class }
    function self.load(peer)
        local counter = peer.counter
        return counter and self.counters:sum(counter) or peer.own_in_flight
    end
    return setmetatable(self, mt)
end

local function new_runtime(self, id)
    -- `requests` is the number of requests that this worker has sent to the upstream, and `since` is when it began to count them.
    -- Set only these four fields here, because a fifth would double the table's size.
    return setmetatable({ id = id, ready = EMPTY_LIST, requests = 0, since = self.now() }, self.runtime_metatable)
end

--- @treturn table the runtime, with new lists in its fields `ready` (the normal peers) and `draining` (such as pods that are shutting down)
function _M:runtime(id, config)
    local runtime = self.runtimes[id]
    if not runtime then
        runtime = new_runtime(self, id)
        self.runtimes[id] = runtime
    end
    runtime:update(config)
    return runtime
end

--- Summarize the health of an upstream that has no runtime in this worker, in the same format as runtime:describe().
-- @tparam boolean|nil has_ejection one of its peers is ejected; see list_used_upstreams()
-- @treturn table|nil nil if the pushed upstream is invalid
function _M:describe_unloaded(id, config, has_ejection)
    -- Usually all peers are healthy and no request is queued, so counting the peers is enough. In three cases, only a runtime can work out
    -- the numbers: a peer is ejected, the daemon has marked peers as down, or the upstream counts its requests and so may have a queue.
    -- Build a temporary runtime then.
    if has_ejection or config.down or members.tracks_requests(config) then
        local temporary = new_runtime(self, id)
        local is_valid = pcall(temporary.update, temporary, config)
        return is_valid and temporary:describe() or nil
    end
    return {
        upstream = id, peers = #(config.peers or EMPTY_LIST) + #(config.draining or EMPTY_LIST),
        down = 0, ejected = 0, panic = false, queued = 0,
    }
end

function _M:refresh_all_peers()
    for _, runtime in pairs(self.runtimes) do
        for _, peers in ipairs({ runtime.ready, runtime.draining }) do
            for _, peer in ipairs(peers) do
                runtime:refresh_peer(peer)
            end
        end
        runtime:join_budget()
        runtime:update_blocked()
    end
end

--- Apply the events that other workers have published. An event announces an ejection or a retry budget, or it asks all workers to report
-- the successes of a peer that has just failed.
function _M:apply_events()
    local is_up_to_date = self.ejections:read_events(function(key)
        local id, address = ejections.split(key)
        local runtime = self.runtimes[id]
        if runtime and address == RETRY_BUDGET_EVENT then
            runtime:join_budget()
            return
        end
        local peer = runtime and peers_by_address(runtime)[address]
        if peer and not peer.gone then
            local changed = runtime:refresh_peer(peer)
            if changed then
                runtime:update_blocked()
            end
        end
    end)
    if not is_up_to_date then
        self:refresh_all_peers()
    end
end

--- A gRPC call fails with the HTTP status 200. Its own status is a trailer, or a header if the response has no body.
-- @treturn boolean whether the response is an error
-- @treturn boolean whether that is the peer's own. A 404 or 401 is usually the client's.
local function classify_response(runtime, status, get)
    if status >= LOWEST_ERROR_STATUS or status == NO_HTTP then
        return true, status >= LOWEST_SERVER_ERROR or status == TOO_MANY_REQUESTS or status == NO_HTTP
    elseif not runtime.serves_grpc then
        return false, false
    end
    local grpc_status = get("upstream_trailer_grpc_status") or get("upstream_http_grpc_status") or GRPC_OK
    return grpc_status ~= GRPC_OK, GRPC_SERVER_ERRORS[grpc_status] ~= nil
end

function _M:finished(id, status, get)
    -- Another worker may have seen the peer fail while this request was in flight. counters:events() is the number of published events, so
    -- a different number means that there are unread ones.
    if self.counters:events() ~= self.ejections.last_read_event then
        self:apply_events()
    end
    local runtime = self.runtimes[id]
    if not runtime then
        return
    end
    if self.backlog then
        self.backlog.complete_request(classify_response(runtime, status, get))
    end
    if runtime.examines_all_requests or status >= runtime.min_examined_status or status == NO_HTTP then
        requests.finish(runtime, status, get)
    end
end

local function has_new_requests(self, runtime)
    return runtime.requests ~= (self.reported_requests[runtime.id] or 0)
end

-- Keep the shared counters of the upstreams from expiring. Also report each upstream with new requests as used, by writing the entry
-- "used/<ID>" into the shared dict.
local function renew(self, ids, yield)
    for i, id in ipairs(ids) do
        local runtime = self.runtimes[id]
        if runtime then
            members.find_counters(runtime) -- Looking the counters up also renews them.
        end
        if runtime and has_new_requests(self, runtime) then
            self.reported_requests[id] = runtime.requests
            self.dict:safe_set("used/" .. id, true, 2 * RENEW_SECONDS)
        end
        if i % RENEWED_PER_YIELD == 0 then
            yield()
        end
    end
end

local function forget_deleted(self, ids, exists, yield)
    for i, id in ipairs(ids) do
        local runtime = self.runtimes[id]
        self.busy_deleted[id] = nil
        if runtime and not exists(id) then
            if runtime:idle() then
                self.runtimes[id], self.reported_requests[id] = nil, nil
                self.dict:delete(TICKET_PREFIX .. id)
            else
                self.busy_deleted[id] = exists
            end
        end
        if i % SWEPT_PER_YIELD == 0 then
            yield()
        end
    end
end

local function forget_deleted_once_idle(self)
    for id, exists in pairs(self.busy_deleted) do
        if self.runtimes[id]:idle() then
            forget_deleted(self, { id }, exists, noop)
        end
    end
end

--- Runs in a timer.
-- @tparam function|nil exists function(id) reports whether an upstream still exists. Pass nil if nothing was deleted.
-- @tparam function yield lets requests run
function _M:sweep(exists, yield)
    self.counters:ensure_slot() -- Each worker needs a slot in the shared counters. If none was free so far, try again.
    if self.counters:events() ~= self.ejections.last_read_event then
        self:apply_events()
    end
    local now = self.now()
    admission.release_slow_uploads(self.queued_uploads, now)
    local is_renewal_due = now - self.renewed_at >= RENEW_SECONDS
    -- forget_deleted and renew yield, so requests may add runtimes while they run. They must therefore iterate over a copy of the IDs.
    local ids
    local some_upstream_was_deleted = exists
    if some_upstream_was_deleted or is_renewal_due then
        ids = {}
    end
    for id, runtime in pairs(self.runtimes) do
        if runtime.has_temporary_states then
            runtime:advance_temporary_states()
        end
        if ids then
            ids[#ids + 1] = id
        end
    end
    if some_upstream_was_deleted then
        forget_deleted(self, ids, exists, yield)
    end
    forget_deleted_once_idle(self)
    if is_renewal_due then
        self.renewed_at = now
        renew(self, ids, yield)
    end
end

--- @treturn table list of their IDs. It is not sorted, because a sort cannot yield.
-- @treturn table set of the IDs that have an ejected peer
function _M:list_used_upstreams(yield)
    yield = yield or noop
    local is_used, used_ids, with_ejection = {}, {}, {}
    for id, runtime in pairs(self.runtimes) do
        if has_new_requests(self, runtime) then
            is_used[id] = true
        end
    end
    for i, dict_key in ipairs(self.dict:get_keys(ALL_KEYS)) do
        if i % LISTED_PER_YIELD == 0 then
            yield()
        end
        local _, used_prefix_end = find(dict_key, "^used/")
        if not used_prefix_end then -- An upstream with a queue stays listed, because its requests may wait and run for many minutes.
            _, used_prefix_end = find(dict_key, TICKET_PATTERN)
        end
        if used_prefix_end then
            is_used[dict_key:sub(used_prefix_end + 1)] = true
        end
        local _, ejected_prefix_end = find(dict_key, "^ejected/")
        local peer_key = ejected_prefix_end and dict_key:sub(ejected_prefix_end + 1)
        if peer_key and self.ejections:ejected_until(peer_key) then
            local id = ejections.split(peer_key) or ""
            is_used[id] = true
            with_ejection[id] = true
        end
    end
    for id in pairs(is_used) do
        used_ids[#used_ids + 1] = id
    end
    return used_ids, with_ejection
end

--- @tparam function report function(id, counts) is called for each upstream with statistics. counts may have these fields:
--   retries     retries that were made
--   refused     retries that the budget did not allow
--   ejections   peers that were ejected
--   returns     peers that came back after an ejection
--   broken      requests that the upstream's concurrency limit (its circuit breaker) rejected with 503
--   overflowed  requests that the queue rejected with 503
function _M:take_counts(report)
    for id, runtime in pairs(self.runtimes) do
        local counts = runtime.counts
        if counts then
            report(id, counts)
            runtime.counts = nil
        end
    end
end

return _M

--- Does the bookkeeping for the requests to an upstream. It counts the requests in flight to each peer (endpoint), and charges retries to
-- the retry budget.
--
-- A request in flight can be counted in two places:
--   - for the upstream, once it is "admitted", which means that it has passed the upstream's concurrency limit
--   - for a peer, during a "try", which is one attempt to send it to that peer
--
-- Both counts must be decremented later. So each request carries a "mark" in $headgate_peer, which says where it is counted:
--   ""              nowhere
--   "+"             for the upstream
--   "10.0.0.1:80"   for the peer with that address
--   "+10.0.0.1:80"  for both
-- When the balancer gives up on a request, it appends a suffix that ends in "-", such as "t-" after a timeout. nginx.conf chooses the
-- status of the error response by that suffix.
--
-- In all functions, `self` is the upstream's runtime state in this worker, and `get` reads an nginx variable.
local base = require "headgate.upstream.runtime"
local budget_of = require("headgate.upstream.runtime.members").budget_of
local ejections = require "headgate.upstream.ejections"

local byte, gmatch, sub = string.byte, string.gmatch, string.sub
local ceil, tonumber = math.ceil, tonumber

local _M = {}
local runtime = base.class
local key_of, peers_by_address, eject_locally = base.key_of, base.peers_by_address, base.eject_locally
local CLIENT_CLOSED = base.CLIENT_CLOSED

local INTERNAL_SERVER_ERROR = 500
local BAD_GATEWAY = 502
-- Response headers that are older than this do not show that the peer still responds.
local RECENT_SECONDS = 1

-- nginx treats anything that is not HTTP as an HTTP/0.9 response, and logs it with this status.
local NO_HTTP = 9
local PLUS, MINUS = byte("+"), byte("-")
--- The mark of a request that was admitted and has no peer yet.
_M.ADMITTED = "+"
--- The last character of the mark when the balancer has given up, for example because a retry was refused. The failure of the
-- last try is already counted.
_M.REFUSED = "-"
--- Precedes REFUSED in the mark when the last try timed out, as in "t-".
_M.TIMED_OUT = "t"
--- Precedes REFUSED in the mark when the request body is too large, so that there was no try, as in "l-".
_M.TOO_LARGE = "l"
_M.NO_HTTP = NO_HTTP

--- @treturn boolean false if the peer is at its limit. peer.full is then set, so that the balancer picks other peers.
function runtime:enter(peer)
    if not self.counts_per_peer then -- Only concurrency limits and load-aware algorithms need these counts.
        return true
    end
    local counters = self.registry.counters
    local counter = peer.counter
    -- Count first and check afterwards, so that two workers cannot both take the last place.
    peer.own_in_flight = peer.own_in_flight + 1
    self.total_own_in_flight = self.total_own_in_flight + 1
    if not counter then
        if not self.peer_limit or peer.own_in_flight <= self.peer_limit then
            return true
        end
    else
        counters:set(counter, peer.own_in_flight)
        if not self.peer_limit then
            return true
        end
        counters:fence() -- a memory barrier, so that the other workers see our count before we read theirs
        if counters:sum(counter) <= self.peer_limit then
            return true
        end
    end
    self:leave(peer)
    peer.full = true
    self:update_blocked()
    return false
end

function runtime:leave(peer)
    peer.own_in_flight = peer.own_in_flight - 1
    self.total_own_in_flight = self.total_own_in_flight - 1
    if peer.counter then
        self.registry.counters:set(peer.counter, peer.own_in_flight)
    end
    if peer.gone and peer.own_in_flight <= 0 and self.peer_index then
        self.peer_index[peer.address] = nil
    end
end

--- Report whether a newly admitted request could make this worker exceed its share of a peer's keepalive connections.
--
-- If peers have a concurrency limit, the workers divide it among them.
--
-- nginx needs the answer before the balancer has chosen the peer. So assume the worst case: all admitted requests that have no peer yet go
-- to the same peer.
function runtime:exceeds_keepalive_share()
    local share = self.keepalive_share
    if share >= self.peer_limit then -- the concurrency limit already keeps the worker within its share
        return false
    end
    local admitted_requests = self.admission.running
    if admitted_requests <= share then
        return false
    end
    local requests_without_peer = admitted_requests - self.total_own_in_flight
    local peers = #self.ready > 0 and self.ready or self.draining
    for _, peer in ipairs(peers) do
        if peer.own_in_flight + requests_without_peer > share then
            return true
        end
    end
    return false
end

--- self.budget is created at the upstream's first retry, and is false until then. Without it, every request is promised a retry.
-- @treturn boolean whether the request may be retried if its first try fails
function runtime:began()
    self.requests = self.requests + 1
    local budget = self.budget
    return not budget or budget:began()
end

--- Like began(), but before a later try.
-- @treturn boolean whether the request may be retried again if that try fails too
function runtime:may_retry()
    local budget = self.budget
    return not budget or budget:promise()
end

--- Count an event for the metrics.
-- @tparam string event a name from series_store.UPSTREAM_COUNTER_SLOTS, such as "retries", or "early_timeouts"
function runtime:count_event(event)
    local counts = self.counts
    if not counts then
        counts = {}
        self.counts = counts
    end
    counts[event] = (counts[event] or 0) + 1
end

function runtime:retry(is_exempt)
    if is_exempt or budget_of(self):spend() then
        self:count_event("retries")
        return true
    end
    self:count_event("refused")
    return false
end

function runtime:is_gone(address)
    local peer = peers_by_address(self)[address or ""]
    return not peer or peer.gone == true
end

--- An $upstream_… variable has one value per try, separated by commas and colons.
local function last_try_value(list)
    local last
    for element in gmatch(list or "", "[^%s,]+") do
        if element ~= ":" then
            last = element
        end
    end
    return last
end

function runtime:last_peer(get)
    local address = last_try_value(get("upstream_addr")) or ""
    return peers_by_address(self)[address]
end

local function lacked_port(self, peer, status)
    local registry = self.registry
    -- The connect time "-" means that no connection was made.
    return status == BAD_GATEWAY and last_try_value(registry.get("upstream_connect_time")) == "-"
        and registry.lacks_ports(self.id, peer)
end

local function is_failure(self, status, header_times)
    local statuses = self.ejection.statuses
    if statuses and statuses[status] then
        return true
    end
    local seconds_to_headers = tonumber(last_try_value(header_times) or "")
    return seconds_to_headers == nil
end

function runtime:eject(peer, reason)
    local registry = self.registry
    local now = registry.now()
    local ejected_until, recent_ejections = registry.ejections:eject(key_of(self, peer), self.ejection, now)
    if recent_ejections then -- nil if another worker has already ejected the peer
        self:count_event("ejections")
        registry.log("endpoint ", peer.address, " of ", self.id, " ", reason, ": ejected for ",
            ceil((ejected_until - now) * 1000), " ms (", recent_ejections, " of late)")
    end
    eject_locally(self, peer, ejected_until)
end

-- A success resets the count of consecutive failures, which all workers share. But writing to shared memory after every success would be
-- slow. So successes are recorded only while the peer is "watched": for a short time after a failure, and while the peer is being probed
-- because it may hang.
local function count_failure(self, peer)
    if self.ejection.off or peer.ejected_until then
        return
    end
    self:set_watched(peer, true)
    local failures = self.registry.ejections:record_failure(key_of(self, peer))
    if failures >= self.ejection.failures then
        self:eject(peer, "failed " .. self.ejection.failures .. " times in a row")
    end
end

--- If even connecting to a PAUSED peer keeps failing, there is no point in waiting, so the peer becomes HUNG at once.
local function count_failure_of_paused(self, peer)
    local registry = self.registry
    local connected = last_try_value(registry.get("upstream_connect_time")) ~= "-"
    if connected then
        return
    end
    local failures = registry.ejections:record_failure(key_of(self, peer))
    if failures >= self.ejection.failures then
        self:set_silence(peer, peer.ejected_until, ejections.HUNG) -- The end of the ejection stays the same.
    end
end

local function was_upload_cut(self, status)
    local get = self.registry.get
    local has_connected = last_try_value(get("upstream_connect_time")) ~= "-"
    return status == BAD_GATEWAY and has_connected and last_try_value(get("upstream_bytes_received")) == "0"
        and self.registry.is_body_unsent(tonumber(last_try_value(get("upstream_bytes_sent")) or "") or 0)
end

--- Test requests are not counted. Such a request selects a Kubernetes cluster with a header, and that cluster may still be half-built. If
-- its peers were ejected, real traffic would stay away from them for minutes after the repair.
local function count_failed_try(self, peer, status)
    if self.is_test and self.is_test() then
        return
    elseif peer.silence == ejections.PAUSED then
        count_failure_of_paused(self, peer)
    elseif self.registry.is_body_unsent and was_upload_cut(self, status) then
        self.registry.on_cut_upload(self, peer)
    else
        count_failure(self, peer)
    end
end

--- @treturn boolean whether the request is counted for the upstream
-- @treturn string the address of the peer for which it is counted. Without such a peer, this is "" or a suffix such as "t-", for which a
-- lookup by address simply finds nothing.
local function read_mark(mark)
    local admitted = byte(mark) == PLUS
    return admitted, admitted and sub(mark, 2) or mark
end

--- @treturn string|nil nil if the upstream does not count requests
function runtime:mark(peer, mark)
    if not self.counts_per_peer then
        return nil
    end
    if byte(mark) ~= PLUS then
        return peer.address
    end
    local admitted_mark = peer.admitted_mark -- cached, to avoid a concatenation for each request
    if not admitted_mark then
        admitted_mark = _M.ADMITTED .. peer.address
        peer.admitted_mark = admitted_mark
    end
    return admitted_mark
end

--- Record a failed try when nginx asks for another peer.
-- @tparam string|nil blamed_address nil if the failure is no peer's fault
-- @tparam string header_time $upstream_header_time
-- @treturn string the request's new mark
function runtime:failed(blamed_address, status, header_time, mark)
    local admitted, counted_address = read_mark(mark)
    local peer_index = peers_by_address(self)
    if peer_index[counted_address] then
        self:leave(peer_index[counted_address])
    end
    local peer = peer_index[blamed_address or ""]
    if peer and not lacked_port(self, peer, status) then
        local failed = is_failure(self, status, header_time)
        if failed then
            count_failed_try(self, peer, status)
        end
        if self.observer and (failed or status >= INTERNAL_SERVER_ERROR) then
            self.observer:observe(peer, 0, true)
        end
    end
    return admitted and _M.ADMITTED or ""
end

--- @tparam number header_age seconds since the response headers arrived
local function count_success(self, peer, header_age)
    if not peer.watched then
        return
    end
    local registry = self.registry
    local key = key_of(self, peer)
    registry.ejections:record_success(key)
    -- While the hang detector probes a peer, it sets must_report_response to learn whether the peer still responds to clients. Only a
    -- recent response shows that. After a long download, this code runs minutes after the headers have arrived.
    if peer.must_report_response and header_age < RECENT_SECONDS then
        peer.must_report_response = false
        registry.ejections:note_response(key)
    end
    if registry.now() >= (peer.watched_until or 0) then
        self:set_watched(peer, false)
    end
end

function runtime:unreachable(peer)
    if not self.registry.lacks_ports(self.id, peer) then
        count_failure(self, peer)
    end
end

runtime.count_failure = count_failure

function runtime:answered(peer)
    count_success(self, peer, 0)
end

local function record_outcome(self, peer, status, get)
    local seconds_to_headers = tonumber(last_try_value(get("upstream_header_time")) or "")
    -- seconds_to_headers is nil if the peer has sent no response. Do not blame the peer if this host is at fault: either there was no
    -- source port, or nginx has generated a 500 because it lacked something else, such as a socket.
    if not seconds_to_headers then
        if status == INTERNAL_SERVER_ERROR or lacked_port(self, peer, status) then
            return
        end
    end
    local statuses = self.ejection.statuses
    local is_configured_failure = statuses and statuses[status]
    local is_error_without_response = not seconds_to_headers and status >= INTERNAL_SERVER_ERROR
    local failed = is_configured_failure or is_error_without_response or status == NO_HTTP
    local observer = self.observer
    local response_seconds
    if observer or peer.watched then
        response_seconds = tonumber(last_try_value(get("upstream_response_time")) or "")
    end
    if failed then
        count_failed_try(self, peer, status)
    elseif seconds_to_headers then
        local seconds_since_headers = response_seconds and response_seconds - seconds_to_headers or 0
        count_success(self, peer, seconds_since_headers)
    elseif status == CLIENT_CLOSED then
        self.registry.on_abandoned(self, peer, get)
    end
    if observer and response_seconds then
        -- An overloaded peer that answers 503 at once must not look fast.
        observer:observe(peer, response_seconds, failed or status >= INTERNAL_SERVER_ERROR)
    end
end

function _M.finish(self, status, get)
    local mark = get("headgate_peer") or ""
    local balancer_gave_up = byte(mark, -1) == MINUS
    local admitted, counted_address = read_mark(mark)
    local peer_index = peers_by_address(self)
    if peer_index[counted_address] then
        self:leave(peer_index[counted_address])
    end
    -- Release the upstream's count after the peer's, so that the next admitted request finds a peer with capacity.
    if admitted then
        self.admission:leave()
    end
    -- If the balancer has given up, it has already recorded the last try.
    local peer = not balancer_gave_up and self:last_peer(get)
    if peer then
        record_outcome(self, peer, status, get)
    end
    -- To save time, the log phase skips finish() for successful requests while there is nothing to do for them. This request may have been
    -- the last one that was counted, so check again whether skipping is possible. With counts_per_peer, it never is.
    if not self.counts_per_peer then
        self:update_log_phase_needs()
    end
end

return _M

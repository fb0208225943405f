--- Applies requests to the runtime state of an upstream: it counts them, pays for their retries,
-- and records their failures.
local base = require "headgate.upstream.runtime"
local budget_of = require("headgate.upstream.runtime.members").budget_of
local ejections = require "headgate.upstream.ejections"

local byte, gmatch, sub = string.byte, string.gmatch, string.sub
local ceil, tonumber = math.ceil, tonumber

local _M = {}
local runtime = base.class
local key_of, known_of, put_out = base.key_of, base.known_of, base.put_out
local CLIENT_CLOSED, OWN_STATUS = base.CLIENT_CLOSED, base.OWN_STATUS

local BAD_GATEWAY = 502
-- Response headers that are older than this do not show that the peer still responds.
local RECENT_SECONDS = 1

-- nginx treats anything that is not HTTP as an HTTP/0.9 response, and logs it with this status.
local NO_HTTP = 9
local PLUS, REFUSED = byte("+"), byte("-")
--- The mark of a request that was admitted and has no peer yet.
_M.ADMITTED = "+"
--- Appended to the mark when a retry was refused. The failure is already counted.
_M.REFUSED = "-"
--- Precedes REFUSED when the last try timed out. nginx.conf looks for both.
_M.TIMED_OUT = "t"
--- Precedes REFUSED when the body is too large, so that there was no try.
_M.TOO_LARGE = "l"
--- nginx's status of what is not HTTP/1, which it takes for HTTP/0.9.
_M.NO_HTTP = NO_HTTP

--- Count a request to a peer, if it takes one.
-- @treturn boolean false: the peer is full, and blocked now
function runtime:enter(p)
    if not self.tracked then
        return true
    end
    local counters, counter = self.registry.counters, p.counter
    p.mine, self.counted = p.mine + 1, self.counted + 1
    if not counter then
        if not self.peer_limit or p.mine <= self.peer_limit then
            return true
        end
    else
        counters:set(counter, p.mine)
        if not self.peer_limit then
            return true
        end
        counters:fence()
        if counters:sum(counter) <= self.peer_limit then
            return true
        end
    end
    self:leave(p)
    p.full = true
    self:settle()
    return false
end

--- A request to a peer ended.
function runtime:leave(p)
    p.mine, self.counted = p.mine - 1, self.counted - 1
    if p.counter then
        self.registry.counters:set(p.counter, p.mine)
    end
    if p.gone and p.mine <= 0 and self.known then
        self.known[p.address] = nil
    end
end

--- Could the request that was just admitted give this worker more connections to a peer than it may
-- keep? Its pool is chosen before its peer, so this assumes that it goes to the busiest peer.
function runtime:exceeds_keepalive_share()
    local share = self.keepalive_share
    if share >= self.peer_limit or self.admission.running <= share then
        return false
    end
    local without_peer = self.admission.running - self.counted
    for _, p in ipairs(self.ready[1] and self.ready or self.draining) do
        if p.mine + without_peer > share then
            return true
        end
    end
    return false
end

--- The first try of a request.
-- @treturn boolean a retry is promised
function runtime:began()
    self.requests = self.requests + 1
    local own = self.budget
    return not own or own:began()
end

--- @treturn boolean one more retry is promised
function runtime:may_retry()
    local own = self.budget
    return not own or own:promise()
end

--- Count something that happened, for the metrics.
-- @tparam string what a name of metrics.OF_UPSTREAM
function runtime:note(what)
    local counts = self.counts
    if not counts then
        counts = {}
        self.counts = counts
    end
    counts[what] = (counts[what] or 0) + 1
end

--- Pay for a retry.
-- @tparam boolean free it costs nothing
-- @treturn boolean false: it must not be made
function runtime:retry(free)
    if free or budget_of(self):spend() then
        self:note("retries")
        return true
    end
    self:note("refused")
    return false
end

--- @tparam string|nil address
-- @treturn boolean it is no longer a peer of the upstream
function runtime:has_left(address)
    local p = known_of(self)[address or ""]
    return not p or p.gone == true
end

--- The last element of a variable of nginx's upstream ("0.001, - : ").
local function last_of(list)
    local last
    for element in gmatch(list or "", "[^%s,]+") do
        last = element ~= ":" and element or last
    end
    return last
end

--- The peer of the current request's last try, if it had one.
function runtime:last_peer(get)
    return known_of(self)[last_of(get("upstream_addr")) or ""]
end

--- Did the last try fail because this host had no source port for it?
local function lacked_port(self, p, status)
    local registry = self.registry
    return status == BAD_GATEWAY and last_of(registry.get("upstream_connect_time")) == "-"
        and registry.lacks_ports(self.id, p)
end

--- Did the peer fail? A response fails only by its status. Without response headers, the connection
-- failed or timed out.
local function is_failure(self, status, header_time)
    local statuses = self.ejection.statuses
    return statuses and statuses[status] or not tonumber(last_of(header_time) or "")
end

--- Eject a peer in all workers.
-- @tparam string reason completes "endpoint … of …" in the log
function runtime:eject(p, reason)
    local registry = self.registry
    local now = registry.now()
    local until_when, times = registry.ejections:eject(key_of(self, p), self.ejection, now)
    if times then
        self:note("ejections")
        registry.log("endpoint ", p.address, " of ", self.id, " ", reason, ": ejected for ",
            ceil((until_when - now) * 1000), " ms (", times, " of late)")
    end
    put_out(self, p, until_when)
end

local function count_failure(self, p)
    if self.ejection.off or p.until_when then
        return
    end
    self:set_watched(p, true)
    if self.registry.ejections:failure(key_of(self, p)) >= self.ejection.failures then
        self:eject(p, "failed " .. self.ejection.failures .. " times in a row")
    end
end

--- A paused peer loses its sessions early if they cannot even connect to it.
local function count_failure_of_paused(self, p)
    local registry = self.registry
    if last_of(registry.get("upstream_connect_time")) == "-"
        and registry.ejections:failure(key_of(self, p)) >= self.ejection.failures then
        self:set_silence(p, p.until_when, ejections.HUNG)
    end
end

--- Count a failed try of a client's request. An administrator's test of a half-built cluster does
-- not count: its ejections would keep traffic away for minutes after the cluster was repaired.
local function count_failed_try(self, p)
    if self.is_test and self.is_test() then
        return
    elseif p.silence == ejections.PAUSED then
        count_failure_of_paused(self, p)
    else
        count_failure(self, p)
    end
end

--- The mark of a request says where it is counted: "" nowhere, "+" in the upstream, and then the
-- address of its peer.
local function read_mark(mark)
    local admitted = byte(mark) == PLUS
    return admitted, admitted and sub(mark, 2) or mark
end

--- The mark for a request that enter() let in.
-- @tparam table p peer
-- @tparam string mark that it has now
-- @treturn string|nil nil: none is needed
function runtime:mark(p, mark)
    if not self.tracked then
        return nil
    end
    if byte(mark) ~= PLUS then
        return p.address
    end
    local marked = p.marked
    if not marked then
        marked = _M.ADMITTED .. p.address
        p.marked = marked
    end
    return marked
end

--- A try failed, and nginx asks for another peer.
-- @tparam string address
-- @tparam number status of the try
-- @tparam string header_time $upstream_header_time
-- @tparam string mark of the request
-- @treturn string its mark now
function runtime:failed(address, status, header_time, mark)
    local admitted, counted = read_mark(mark)
    local known = known_of(self)
    if known[counted] then
        self:leave(known[counted])
    end
    local p = known[address or ""]
    if p and is_failure(self, status, header_time) and not lacked_port(self, p, status) then
        count_failed_try(self, p)
        if self.observer then
            self.observer:observe(p, 0, true)
        end
    end
    return admitted and _M.ADMITTED or ""
end

--- @tparam number age seconds since the response headers arrived
local function count_success(self, p, age)
    if not p.watched then
        return
    end
    local registry = self.registry
    local key = key_of(self, p)
    registry.ejections:success(key)
    if p.response_wanted and age < RECENT_SECONDS then
        p.response_wanted = false
        registry.ejections:note_response(key)
    end
    if registry.now() >= (p.watched_until or 0) then
        self:set_watched(p, false)
    end
end

--- A request of the proxy's own (upstream/client.lua) could not connect to a peer.
function runtime:unreachable(p)
    if not self.registry.lacks_ports(self.id, p) then
        count_failure(self, p)
    end
end

--- A request of the proxy's own got a response.
function runtime:answered(p)
    count_success(self, p, 0)
end

--- Record how the last try of a request ended.
local function record_outcome(self, p, status, get)
    local header_time = tonumber(last_of(get("upstream_header_time")) or "")
    -- Without a response, 500 means that nginx itself lacked something, such as a socket.
    if not header_time and (status == OWN_STATUS or lacked_port(self, p, status)) then
        return
    end
    local statuses = self.ejection.statuses
    local failed = statuses and statuses[status] or not header_time and status >= OWN_STATUS
        or status == NO_HTTP
    local observer = self.observer
    local seconds = (observer or p.watched)
        and tonumber(last_of(get("upstream_response_time")) or "")
    if failed then
        count_failed_try(self, p)
    elseif header_time then
        count_success(self, p, (seconds or header_time) - header_time)
    elseif status == CLIENT_CLOSED then
        self.registry.on_abandoned(self, p, get)
    end
    if observer and seconds then
        -- An overloaded peer that answers 503 at once must not look fast.
        observer:observe(p, seconds, failed or status >= OWN_STATUS)
    end
end

--- A request ended (log phase).
function _M.finish(self, status, get)
    local mark = get("headgate_peer") or ""
    local refused = byte(mark, -1) == REFUSED
    local admitted, counted = read_mark(mark)
    local known = known_of(self)
    if known[counted] then
        self:leave(known[counted])
    end
    -- After the peer, so that the next admitted request finds capacity there.
    if admitted then
        self.admission:leave()
    end
    local p = not refused and self:last_peer(get)
    if p then
        record_outcome(self, p, status, get)
    end
    if not self.tracked then
        self:watch_ends()
    end
end

return _M

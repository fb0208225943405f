--- Gives each request a trace context, decides which ones are exported, and queues a record of
-- each of those for the daemon, which makes the spans (sync/tracing, docs/design/0018).
local ffi = require "ffi"

local outbox = require "headgate.outbox"
local traceparent = require "headgate.traceparent"

local find, floor, match, sub = string.find, math.floor, string.match, string.sub
local valid, flagged = traceparent.valid, traceparent.sampled

local _M = {}

local NO_ROUTE = { label = "" }
local TUNNEL = 101
-- Clients choose these lengths.
local PATH_BYTES, TEXT_BYTES, STATE_BYTES = 512, 256, 512

pcall(ffi.cdef, [[
typedef struct { long seconds, micros; } headgate_timeval;
int headgate_gettimeofday(headgate_timeval *time, void *zone) __asm__("gettimeofday");
]])
local timeval = ffi.new("headgate_timeval")

--- The time of day in seconds. nginx's own has milliseconds, and stands still during an event.
function _M.clock()
    ffi.C.headgate_gettimeofday(timeval, nil)
    return tonumber(timeval.seconds) + tonumber(timeval.micros) / 1e6
end

--- Are the requests of a route traced?
-- @tparam table settings config.tracing
function _M.covers(settings, route)
    return not route.traceOff and (settings.all_routes or route.traceOn)
end
local covers = _M.covers

local function cut(text, bytes)
    return text and sub(text, 1, bytes)
end

--- Make function(route, reason), which reports whether one more request may be exported in this
-- second. Each namespace has its own count, so that one outage does not hide another.
local function limiter(o)
    local second, counts
    return function(route, reason)
        local now = floor(o.now())
        if now ~= second then
            second, counts = now, {}
        end
        local key = reason .. "/" .. (match(route.label, "\n([^/\n]*)") or "")
        local n = (counts[key] or 0) + 1
        counts[key] = n
        if n <= o.settings.per_second then
            return true
        end
        outbox.drop(o.dict)
        return false
    end
end

--- Make function(record, route, status), which completes a record and queues it. Neither the query
-- nor a header with credentials leaves the worker.
local function recorder(o)
    local get, handover = o.get, o.handover
    return function(r, route, status)
        local start, target, state = o.started(), get("request_uri") or "", get("http_tracestate")
        local picks = r.picks
        for i = 1, picks and #picks or 0 do
            picks[i] = floor((picks[i] - start) * 1e6)
        end
        r.startMs, r.micros = floor(start * 1000 + 0.5), floor((o.clock() - start) * 1e6)
        r.route, r.name, r.status = route.label, route.traceName, status
        r.counted, r.seconds = handover.label(), o.age()
        r.state = state and #state <= STATE_BYTES and state or nil
        r.path = cut(sub(target, 1, (find(target, "?", 1, true) or 0) - 1), PATH_BYTES)
        r.method, r.host = cut(get("request_method"), TEXT_BYTES), cut(get("host"), TEXT_BYTES)
        r.scheme, r.port, r.protocol = get("scheme"), get("server_port"), get("server_protocol")
        r.client, r.agent = get("remote_addr"), cut(get("http_user_agent"), TEXT_BYTES)
        r.received, r.sent = get("request_length"), get("bytes_sent")
        r.upstream = handover.upstream()
        if r.upstream then
            r.id, r.pool = cut(get("headgate_request_id"), TEXT_BYTES), route.pool
            r.peers, r.statuses = get("upstream_addr"), get("upstream_status")
            r.connects, r.headers = get("upstream_connect_time"), get("upstream_header_time")
            r.times, r.mark = get("upstream_response_time"), get("headgate_peer")
        end
        outbox.put(o.dict, o.encode(r) .. "\n")
    end
end

--- @tparam table o settings: config.tracing; dict: see outbox.lua; get, handover; req: ngx.req;
--   ids: of traceparent.generator; random; encode: JSON; now: a steady clock; clock; started, age:
--   of the request at hand, in seconds
-- @treturn table begin(route or nil), for the router; timed(balance), which wraps the balancer's
--   phase; finish(status), for the log phase
function _M.new(o)
    local settings, get, place, random, age = o.settings, o.get, o.handover.place, o.random, o.age
    local share, errors, trust = settings.per_million / 1e6, settings.errors, settings.trust
    local slow = settings.slow_ms > 0 and settings.slow_ms / 1000
    local allowed, record, offer = limiter(o), recorder(o), o.ids.offer
    -- By the place of the request. It has a record only if its traceparent was replaced.
    local routes, records = {}, {}
    local self = {}

    --- @treturn string|nil why the request is sampled
    local function decide(route, parent)
        if parent and settings.parent_based then
            return flagged(parent) and (random() < share or allowed(route, "parent"))
                and "parent" or nil
        end
        return random() < share and "share" or nil
    end

    local function replace(at, parent, reason)
        local header = o.ids.make(parent, reason)
        records[at] = { context = header, parent = parent, reason = reason }
        o.req.set_header("traceparent", header)
        if not parent then
            o.req.clear_header("tracestate")
        end
    end

    function self.begin(route)
        route = route or NO_ROUTE
        local at = place()
        -- X-Accel-Redirect brings a request here again.
        if routes[at] or not covers(settings, route) then
            return
        end
        routes[at] = route
        local header, steps = get("http_traceparent"), route.steps
        local trusted = (trust or route.traceTrust) and not (steps and steps.new_trace)
        local parent = header and trusted and valid(header) and header or nil
        local reason = decide(route, parent)
        if parent and not reason then
            return -- passed on unchanged: the backend's parent must be a span that is exported
        end
        -- Steps copy the headers of the request, for auth servers and mirrors.
        if reason or header or steps or not trusted and get("http_tracestate") then
            replace(at, parent, reason)
        else
            offer()
        end
    end

    function self.timed(balance)
        return function()
            local r = records[place()]
            if not r then
                return balance()
            end
            local picks = r.picks or {}
            local n = #picks
            r.picks, picks[n + 1] = picks, o.clock()
            balance()
            picks[n + 2] = o.clock()
        end
    end

    --- The record of a request whose traceparent was passed on or offered.
    local function late_record()
        local parent = get("http_traceparent")
        if parent and valid(parent) then
            return { context = o.ids.make(parent, true), parent = parent }
        end
        return { context = cut(get("hg_tp"), TEXT_BYTES) }
    end

    function self.finish(status)
        local at = place()
        local route, r = routes[at], records[at]
        if not route then
            return
        end
        routes[at] = nil
        if r then
            records[at] = nil
            if r.reason then
                return record(r, route, status)
            end
        end
        local reason = errors and status >= 500 and "error"
            or slow and status ~= TUNNEL and age() >= slow and "slow"
        if reason and allowed(route, reason) then
            r = r or late_record()
            r.reason = reason
            record(r, route, status)
        end
    end

    return self
end

return _M

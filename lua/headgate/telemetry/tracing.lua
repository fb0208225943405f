--- Decides which requests are exported, gives them a trace context, and queues a record of
-- each for the daemon, which makes the spans (sync/telemetry/tracing, docs/design/0018).
local ffi = require "ffi"

local outbox = require "headgate.telemetry.outbox"
local traceparent = require "headgate.telemetry.traceparent"

local find, match, sub = string.find, string.match, string.sub
local floor, min = math.floor, math.min
local valid, flagged = traceparent.valid, traceparent.sampled

local _M = {}

local NO_ROUTE = { label = "" }
local TUNNEL = 101
-- Clients choose these lengths.
local PATH_BYTES, VARIABLE_BYTES, CONTEXT_BYTES = 512, 1024, 55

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

--- Make function(record, route, status), to queue a record for sync/telemetry/tracing/record.go. CR
-- separates its fields and NUL ends it: nginx accepts neither in a request. Neither the query nor a
-- header with credentials leaves the worker.
local function recorder(o, out, written)
    local get, append, handover = o.get, o.append, o.handover

    local function add(name, most)
        append(out:put("\r"), name, most or VARIABLE_BYTES)
    end

    -- Not a loop: on a rare path, LuaJIT gives one up in most workers, and the path with it.
    local function add_variables()
        add("scheme")
        add("server_port")
        add("server_protocol")
        add("remote_addr")
        add("request_length")
        add("bytes_sent")
        add("headgate_peer")
        add("upstream_addr", math.huge)
        add("upstream_status")
        add("upstream_connect_time")
        add("upstream_header_time")
        add("upstream_response_time")
        add("request_method")
        add("host")
        add("headgate_request_id")
        add("http_user_agent")
        add("http_tracestate")
        add("headgate_reason")
    end

    return function(r, route, status)
        local start, target = o.started(), get("request_uri") or ""
        local query = find(target, "?", 1, true) or #target + 1
        out:put(sub(r.context, 1, CONTEXT_BYTES), "\r", sub(r.parent or "", 1, CONTEXT_BYTES), "\r",
            r.reason, "\r", route.label, "\r", handover.label() or "", "\r", route.traceName or "",
            "\r", handover.upstream() or "", "\r", route.pool or "", "\r",
            sub(target, 1, min(query - 1, PATH_BYTES)), "\r")
        out:putf("%d %d %d %d", status, start * 1000 + 0.5, o.age() * 1e9,
            (o.clock() - start) * 1e6)
        for i = 1, r.n do
            out:putf(" %d", (r[i] - start) * 1e6)
        end
        add_variables()
        out:put("\r\0")
        written()
    end
end

--- @tparam table o settings: config.tracing; dict, later: see outbox.lua; get, handover; req:
--   ngx.req; ids: of traceparent.generator; random; now: a steady clock; clock; started,
--   age: of the current request, in seconds; may_have: of header_list.lua; append: of variable.lua
-- @treturn table begin(route or nil), for the router; timed(balance), which wraps the balancer's
--   phase; finish(status), for the log phase
function _M.new(o)
    local settings, get, place, random, age = o.settings, o.get, o.handover.place, o.random, o.age
    local share, errors, trust = settings.per_million / 1e6, settings.errors, settings.trust
    local slow = settings.slow_ms > 0 and settings.slow_ms / 1000
    local out, written = outbox.batch(o.dict, o.later)
    local allowed, record, unsampled = limiter(o), recorder(o, out, written), settings.unsampled
    local may_have = o.may_have
    -- By the place of the request: its route, or a record if its traceparent was replaced. The list
    -- in a record holds when each pick began and ended, in n numbers; it has room for the first.
    local open = {}
    local self = {}

    --- @treturn string|nil why the request is sampled
    local function decide(route, parent)
        if parent and settings.parent_based then
            return flagged(parent) and (random() < share or allowed(route, "parent"))
                and "parent" or nil
        end
        return random() < share and "share" or nil
    end

    local function replace(at, route, parent, reason)
        local header = o.ids.make(parent, reason)
        open[at] = {
            0, 0, n = 0, route = route, context = header, parent = parent or false,
            reason = reason or false,
        }
        o.req.set_header("traceparent", header)
        if not parent and may_have("tracestate") and get("http_tracestate") then
            o.req.clear_header("tracestate")
        end
    end

    function self.begin(route)
        route = route or NO_ROUTE
        local at = place()
        -- X-Accel-Redirect brings a request here again.
        if open[at] or not covers(settings, route) then
            return
        end
        open[at] = route
        local header, steps = may_have("traceparent") and get("http_traceparent"), route.steps
        local trusted = (trust or route.traceTrust) and not (steps and steps.new_trace)
        local parent = header and trusted and valid(header) and header or nil
        local reason = decide(route, parent)
        if parent and not reason then
            return -- passed on unchanged: the backend's parent must be a span that is exported
        end
        if reason or header or unsampled or not trusted and get("http_tracestate") then
            replace(at, route, parent, reason)
        end
    end

    function self.timed(balance)
        return function()
            local r = open[place()]
            if not r or not r.context then
                return balance()
            end
            local n = r.n
            r.n, r[n + 1] = n + 1, o.clock()
            balance()
            r.n, r[n + 2] = n + 2, o.clock()
        end
    end

    --- The record of a request whose traceparent was passed on, or that had none.
    local function late_record()
        local header = get("http_traceparent")
        local parent = header and valid(header) and header or nil
        return { n = 0, context = o.ids.make(parent, true), parent = parent }
    end

    function self.finish(status)
        local at = place()
        local route, r = open[at], nil
        if not route then
            return
        end
        open[at] = nil
        if route.context then
            route, r = route.route, route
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

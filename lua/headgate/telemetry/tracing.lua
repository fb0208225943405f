--- Distributed tracing. This module decides which requests are sampled, sets their traceparent header, and queues a record of each
-- sampled request. The daemon turns the records into spans and exports them (see docs/design/traces-and-traffic.md).
--
-- The `reason` for exporting a request is "share" (random sampling), "parent" (the client's trace is sampled), "error" or "slow".
-- The fields of `deps` are described at _M.new.
local ffi = require "ffi"

local outbox = require "headgate.telemetry.outbox"
local traceparent = require "headgate.telemetry.traceparent"

local find, match, sub = string.find, string.match, string.sub
local floor, min = math.floor, math.min
local valid, is_sampled = traceparent.valid, traceparent.sampled

local _M = {}

local NO_ROUTE = { label = "" }
local SWITCHING_PROTOCOLS = 101
-- Length limits for values that clients control.
local PATH_BYTES = 512
local VARIABLE_BYTES = 1024
local CONTEXT_BYTES = 55 -- the standard fields of a traceparent header

pcall(ffi.cdef, [[
typedef struct { long seconds, micros; } headgate_timeval;
int headgate_gettimeofday(headgate_timeval *time, void *zone) __asm__("gettimeofday");
]])
local timeval = ffi.new("headgate_timeval")

--- Return the wall-clock time in seconds. nginx's cached time has only millisecond resolution, and does not advance during an event.
function _M.clock()
    ffi.C.headgate_gettimeofday(timeval, nil)
    return tonumber(timeval.seconds) + tonumber(timeval.micros) / 1e6
end

--- Report whether the requests of a route are traced. A route can override the global setting with traceOn or traceOff.
-- @tparam table settings config.tracing
function _M.covers(settings, route)
    return not route.traceOff and (settings.all_routes or route.traceOn)
end
local covers = _M.covers

--- Make function(route, reason), which reports whether one more request may be exported in this
-- second. Each namespace has its own count, so that one outage does not hide another.
local function new_rate_limiter(deps)
    local second, counts
    return function(route, reason)
        local now = floor(deps.now())
        if now ~= second then
            second = now
            counts = {}
        end
        -- The route's metrics label looks like "shop.example.com\nshop/web\n...", where "shop" is the namespace.
        local key = reason .. "/" .. (match(route.label, "\n([^/\n]*)") or "")
        local n = (counts[key] or 0) + 1
        counts[key] = n
        if n <= deps.settings.per_second then
            return true
        end
        outbox.drop(deps.dict) -- counts the record as lost
        return false
    end
end

--- Return function(trace, route, status), which queues the record of a request. sync/telemetry/tracing/record.go parses it.
-- A CR separates the fields and a NUL ends the record, because nginx accepts neither byte in a request. The record contains neither
-- the query nor any header with credentials. `out` is the queue's buffer, and item_written must be called after each record.
local function new_recorder(deps, out, item_written)
    local get, append, handover = deps.get, deps.append, deps.handover

    local function add(name, max_bytes)
        append(out:put("\r"), name, max_bytes or VARIABLE_BYTES)
    end

    -- This is not a loop on purpose. LuaJIT usually fails to compile a loop on a rarely used code path, and then gives up on the whole
    -- path.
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

    return function(trace, route, status)
        local start = deps.started()
        local target = get("request_uri") or ""
        local query_start = find(target, "?", 1, true) or #target + 1
        -- The text fields are our traceparent, the client's traceparent, the reason, the matched route's label, the label under which
        -- the request was counted, the span name, the upstream, the connection pool and the path.
        out:put(sub(trace.context, 1, CONTEXT_BYTES), "\r", sub(trace.parent or "", 1, CONTEXT_BYTES), "\r",
            trace.reason, "\r", route.label, "\r", handover.label() or "", "\r", route.traceName or "",
            "\r", handover.upstream() or "", "\r", route.pool or "", "\r",
            sub(target, 1, min(query_start - 1, PATH_BYTES)), "\r")
        -- The numbers are the status, the start in Unix milliseconds, nginx's duration in nanoseconds, and the precise duration in
        -- microseconds. The times of the balancer calls follow, in microseconds since the start.
        out:putf("%d %d %d %d", status, start * 1000 + 0.5, deps.age() * 1e9,
            (deps.clock() - start) * 1e6)
        for i = 1, trace.n do
            out:putf(" %d", (trace[i] - start) * 1e6)
        end
        add_variables()
        out:put("\r\0")
        item_written()
    end
end

--- Create the tracer.
-- @tparam table deps
--   settings: the tracing configuration
--   dict, later: the queue to the daemon, and a function that starts timers (outbox.lua)
--   get, append: read an nginx variable, or append it to a buffer
--   handover: provides the current request's key (place), route label and upstream
--   req: ngx.req
--   may_have: a fast test that returns false if a request header is certainly absent
--   ids: generates traceparent headers
--   random: math.random
--   now, clock: return the monotonic time and the wall-clock time
--   started, age: return the start time and the age of the current request, in seconds
-- @treturn table begin(route or nil) for the router, timed(balance) to wrap the balancer, and finish(status) for the log phase
function _M.new(deps)
    local settings = deps.settings
    local get, random, age = deps.get, deps.random, deps.age
    local get_request_key = deps.handover.place
    local sample_ratio = settings.per_million / 1e6
    local export_errors = settings.errors -- also export unsampled requests that get a 5xx
    local trust_clients = settings.trust -- continue the traces that clients send
    local slow_seconds = settings.slow_ms > 0 and settings.slow_ms / 1000
    local out, item_written = outbox.batch(deps.dict, deps.later)
    local within_rate_limit = new_rate_limiter(deps)
    local queue_record = new_recorder(deps, out, item_written)
    local propagate_unsampled = settings.unsampled -- give unsampled requests a traceparent header too
    local may_have = deps.may_have
    -- Maps each open request to its route or, if its traceparent header was replaced, to a trace record. A record has these fields:
    --   context  the traceparent header that the backend receives
    --   parent   the client's header, if its trace is continued
    --   reason   why the request is sampled, or false
    -- The array part of a record holds n timestamps: the start and the end of each balancer call. The first two are preallocated.
    local open_requests = {}
    local self = {}

    --- @treturn string|nil why the request is sampled
    local function sampling_reason(route, parent)
        if parent and settings.parent_based then
            -- Follow the parent's decision. Beyond the normal ratio, a rate limit keeps clients from having everything sampled.
            if not is_sampled(parent) then
                return nil
            end
            local allowed = random() < sample_ratio or within_rate_limit(route, "parent")
            return allowed and "parent" or nil
        end
        return random() < sample_ratio and "share" or nil
    end

    local function replace_traceparent(request_key, route, parent, reason)
        local header = deps.ids.make(parent, reason)
        open_requests[request_key] = {
            0, 0, n = 0, route = route, context = header, parent = parent or false,
            reason = reason or false,
        }
        deps.req.set_header("traceparent", header)
        -- A new trace must not inherit the tracestate of the client's trace.
        if not parent and may_have("tracestate") and get("http_tracestate") then
            deps.req.clear_header("tracestate")
        end
    end

    --- Decide whether the current request is sampled, and set its traceparent header if necessary.
    function self.begin(route)
        route = route or NO_ROUTE
        local request_key = get_request_key()
        -- X-Accel-Redirect brings a request here again.
        if open_requests[request_key] or not covers(settings, route) then
            return
        end
        open_requests[request_key] = route
        local header = may_have("traceparent") and get("http_traceparent")
        local filters = route.steps
        local forces_new_trace = filters and filters.new_trace
        local trusts_clients = trust_clients or route.traceTrust -- globally, or on this route
        local trusted = trusts_clients and not forces_new_trace
        local parent
        if header and trusted and valid(header) then
            parent = header
        end
        local reason = sampling_reason(route, parent)
        if parent and not reason then
            return -- keep the header, because the backend's span must not refer to a parent span that we do not export
        end
        -- Write our own header if the request is sampled, if the client's header is invalid or untrusted, if every request must have
        -- a header, or if an untrusted tracestate must be removed.
        local must_replace = reason or header or propagate_unsampled
        if not must_replace and not trusted then
            must_replace = get("http_tracestate")
        end
        if must_replace then
            replace_traceparent(request_key, route, parent, reason)
        end
    end

    --- Wrap the balancer, so that the start and the end of each call are added to the request's trace record.
    function self.timed(balance)
        return function()
            local trace = open_requests[get_request_key()]
            if not trace or not trace.context then
                return balance()
            end
            local n = trace.n
            trace[n + 1] = deps.clock()
            trace.n = n + 1
            balance()
            trace[n + 2] = deps.clock()
            trace.n = n + 2
        end
    end

    --- Create a trace record after the fact, for a failed or slow request whose traceparent header was not replaced.
    local function late_record()
        local header = get("http_traceparent")
        local parent = header and valid(header) and header or nil
        local sampled = true
        return { n = 0, context = deps.ids.make(parent, sampled), parent = parent }
    end

    function self.finish(status)
        local request_key = get_request_key()
        local entry = open_requests[request_key]
        if not entry then
            return
        end
        open_requests[request_key] = nil
        local route = entry
        local trace
        if entry.context then -- the entry is a trace record, not a route
            trace = entry
            route = trace.route
            if trace.reason then
                return queue_record(trace, route, status)
            end
        end
        -- Export an unsampled request too if it has failed or was slow. A WebSocket is not slow just because it lasts long.
        local reason
        if export_errors and status >= 500 then
            reason = "error"
        elseif slow_seconds and status ~= SWITCHING_PROTOCOLS and age() >= slow_seconds then
            reason = "slow"
        end
        if reason and within_rate_limit(route, reason) then
            trace = trace or late_record()
            trace.reason = reason
            queue_record(trace, route, status)
        end
    end

    return self
end

return _M

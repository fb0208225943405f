--- Writes the proxy's metrics for the daemon, piece by piece.
--
-- Most of them are in Prometheus's text format 0.0.4. A route would take about 30 lines in that
-- format, so each route and each upstream gets one compact line instead. The daemon expands those
-- lines; the Go package api/proxymetrics describes their fields. Nothing is kept from one
-- route to the next, so a scrape does not make the worker grow.
local buffer = require "string.buffer"
local ffi = require "ffi"

local families = require "headgate.telemetry.families"
local filter_counters = require "headgate.telemetry.filter_counters"
local metrics = require "headgate.telemetry.metrics"

local escape = filter_counters.escape
local floor, gsub, match, min = math.floor, string.gsub, string.match, math.min
local ipairs = ipairs

local _M = {}

-- One piece of output covers this many routes, upstreams or series.
local A_PIECE = 64
local BUCKETS, SERIES = metrics.BUCKETS, ffi.typeof("headgate_series")
-- Line feeds separate the parts of a route's label. In a compact line, tabs do.
local SEPARATORS = { ["\n"] = "\t", ["\t"] = " " }

--- Write the sum of a histogram in milliseconds, which is the resolution of nginx's clock, and then
-- its buckets. Empty buckets at the end are left out.
local function write_histogram(buf, series, first)
    local slot, last = series.slot, BUCKETS
    while last > 0 and slot[first + last - 1] == 0 do
        last = last - 1
    end
    buf:put("\t", floor(slot[first - 1] * 1000 + 0.5))
    for bucket = 1, last do
        buf:put(" ", slot[first + bucket - 1])
    end
end

local function write_route(buf, label, series, failures)
    buf:put("#route\t", series.slot[metrics.RECEIVED - 1], "\t", series.slot[metrics.SENT - 1])
    write_histogram(buf, series, metrics.DURATION)
    write_histogram(buf, series, metrics.UPSTREAM)
    buf:put("\t")
    for k = 0, metrics.MAX_CODES do
        if series.count[k] > 0 then
            local status, method = metrics.decode(series, k)
            buf:put(method, "/", status, "=", series.count[k], " ")
        end
    end
    buf:put("\t", failures or "", "\t", (gsub(label, "[\n\t]", SEPARATORS)), "\n")
end

--- Write the line of each route.
-- @treturn table list of { labels, series } for the upstreams that have counted something, such as
--   a retry. The dict holds them among the routes.
local function write_routes(dict, buf, print, yield)
    local upstreams, series = {}, SERIES()
    for id = 1, dict:get("next") or 0 do
        local label = dict:get("label/" .. id)
        if label then
            metrics.read(dict, id, series)
            local upstream = metrics.upstream_of(label)
            if upstream then
                local labels = 'upstream="' .. escape(upstream) .. '"'
                upstreams[#upstreams + 1] = { labels = labels, series = SERIES(series) }
            else
                write_route(buf, label, series, metrics.failures_text(dict, id))
            end
        end
        if id % A_PIECE == 0 then
            print(buf:get())
            yield()
        end
    end
    print(buf:get())
    return upstreams
end

local function write_used_upstreams(each_used, buf, print)
    local count = 0
    each_used(function(u)
        buf:put("#upstream\t", u.peers, "\t", u.ejected, "\t", u.down, "\t", u.panic and 1 or 0)
        buf:put("\t", u.inFlight or "", "\t", u.upstream, "\n")
        count = count + 1
        if count % A_PIECE == 0 then
            print(buf:get())
        end
    end)
    print(buf:get())
end

-- A writer puts the lines of one item into the buffer.

local function counter(slot)
    return "upstreams", function(buf, _, u, name)
        local n = u.series.slot[slot - 1]
        if n > 0 then
            buf:put(name, "{", u.labels, "} ", n, "\n")
        end
    end
end

local function single(field)
    return "once", function(buf, o, _, name)
        buf:put(name, " ", o[field], "\n")
    end
end

local function of_dicts(method)
    return "dicts", function(buf, _, d, name)
        buf:put(name, '{dict="', d.name, '"} ', d.dict[method](d.dict), "\n")
    end
end

local SLOT = metrics.OF_UPSTREAM

local function write_refusals(buf, _, u, name)
    local limit, queue = u.series.slot[SLOT.broken - 1], u.series.slot[SLOT.overflowed - 1]
    if limit > 0 then
        buf:put(name, "{", u.labels, ',reason="limit"} ', limit, "\n")
    end
    if queue > 0 then
        buf:put(name, "{", u.labels, ',reason="queue"} ', queue, "\n")
    end
end

local function write_connections(buf, o, state, name)
    local n = o.get("connections_" .. state)
    if n then -- nginx may be built without stub_status
        buf:put(name, '{state="', state, '"} ', n, "\n")
    end
end

local function counted(field)
    return "once", function(buf, o, _, name)
        local n = o.counted[field]
        if n then -- likewise
            buf:put(name, " ", n, "\n")
        end
    end
end

-- By name: the list (a field of o) that a family is written from, and the writer of an item.
local WRITERS = {
    retries_total = { counter(SLOT.retries) },
    retries_denied_total = { counter(SLOT.refused) },
    ejections_total = { counter(SLOT.ejections) },
    returns_total = { counter(SLOT.returns) },
    refusals_total = { "upstreams", write_refusals },
    connections = { "states", write_connections },
    connections_accepted_total = { counted("accepted") },
    connections_dropped_total = { counted("dropped") },
    websockets = { single("websockets") },
    workers = { single("workers") },
    revision = { single("revision") },
    dict_capacity_bytes = { of_dicts("capacity") },
    dict_free_bytes = { of_dicts("free_space") },
    metrics_dropped_total = { single("dropped") },
}

local function write_line(buf, _, line)
    buf:put(line)
end

--- Write one family. One without a series is not reported at all. One without a writer is a counter
-- of a filter, or is part of the compact lines and has no series here.
local function write_family(o, f, print, yield)
    local name, buf = f[1], o.buf
    local writer = WRITERS[match(name, "^headgate_proxy_(.*)$")]
    local items = writer and o[writer[1]] or filter_counters.lines(o.dict, name)
    local write = writer and writer[2] or write_line
    local headed = false
    for first = 1, #items, A_PIECE do
        for i = first, min(first + A_PIECE - 1, #items) do
            write(buf, o, items[i], name)
        end
        local piece = buf:get()
        if piece ~= "" then
            if not headed then
                headed = true
                piece = "# HELP " .. name .. " " .. f[4] .. "\n# TYPE " .. name .. " " .. f[2]
                    .. "\n" .. piece
            end
            print(piece)
        end
        if #items > A_PIECE then
            yield()
        end
    end
end

--- Write all metrics.
-- @tparam table o dict: of the metrics; dicts: list of {name, dict}; get: reads variables of nginx;
--   counted: accepted and dropped connections, nil where nginx does not know;
--   each_used: function(visit) calls visit with the description of each upstream in use;
--   revision; alive: function(pid)
-- @tparam function print takes a piece of text; it may yield
-- @tparam function yield lets others run
function _M.write(o, print, yield)
    o.buf = buffer.new()
    write_used_upstreams(o.each_used, o.buf, print)
    o.upstreams = write_routes(o.dict, o.buf, print, yield)
    o.workers, o.websockets = metrics.workers(o.dict, o.alive)
    o.dropped = o.dict:get("dropped") or 0
    o.states = { "active", "reading", "writing", "waiting" }
    o.once = { true }
    for _, f in ipairs(families) do
        write_family(o, f, print, yield)
    end
end

return _M

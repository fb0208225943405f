--- Writes the proxy's metrics for the daemon, piece by piece.
--
-- Most of them are in Prometheus's text format 0.0.4. A route would take about 30 lines in that format, so each route and each upstream
-- gets one compact line instead. The daemon expands those lines; the Go package api/proxymetrics describes their fields. Nothing is kept
-- from one route to the next, so a scrape does not make the worker grow.
local buffer = require "string.buffer"

local families = require "headgate.telemetry.families"
local filter_counters = require "headgate.telemetry.filter_counters"
local series_label = require "headgate.telemetry.series_label"
local series_store = require "headgate.telemetry.series_store"
local worker_census = require "headgate.telemetry.worker_census"

local escape = filter_counters.escape
local floor, gsub, match, min = math.floor, string.gsub, string.match, math.min
local ipairs = ipairs

local _M = {}

local ITEMS_PER_CHUNK = 64
-- A "series" is a C struct with all counters of one route or upstream. Most of them are in its array `slot`, and series_store has their
-- positions, such as SENT_SLOT. Those positions count from 1, but a C array starts at 0, hence the "- 1" throughout this file.
local SERIES = series_store.Series
local BUCKETS = series_store.BUCKETS
-- A route's `label` is not a Prometheus label, but one string with its host, Ingress, Service and so on, separated by line feeds. The
-- compact line separates these fields by tabs instead. So a line feed becomes a tab, and a tab within a field becomes a space.
local LABEL_REPLACEMENTS = { ["\n"] = "\t", ["\t"] = " " }

--- Write a histogram: first its sum in milliseconds, which is the resolution of nginx's clock, and then its buckets. Empty buckets at the
-- end are left out. sum_slot is the position of the sum, which is stored in seconds. The buckets are at the positions after it.
local function write_histogram(buf, series, sum_slot)
    local counters = series.slot
    local sum_index = sum_slot - 1
    local last_bucket = BUCKETS
    while last_bucket > 0 and counters[sum_index + last_bucket] == 0 do
        last_bucket = last_bucket - 1
    end
    buf:put("\t", floor(counters[sum_index] * 1000 + 0.5))
    for bucket = 1, last_bucket do
        buf:put(" ", counters[sum_index + bucket])
    end
end

--- Write the compact line of a route. For example, with | in place of each tab:
--   #route/2|900|4000|12 2 1|9 3|GET/200=3 ||shop.example.com|shop/web|web|80
-- The fields are:
--   #route/2    the kind of the line, with its format. A daemon that expects another format takes the line for a comment.
--   900, 4000   the bytes received and sent
--   12 2 1      the request durations: 12 ms in total, with two requests in the first bucket and one in the second
--   9 3         the upstream durations, in the same form
--   GET/200=3   the number of requests for each method and status
--   (empty)     the number of failed requests for each reason, such as "no-route=3"; there are none here
--   the rest    the fields of the route's label
local function write_route(buf, label, series, failures)
    buf:put("#route/2\t", series.slot[series_store.RECEIVED_SLOT - 1], "\t", series.slot[series_store.SENT_SLOT - 1])
    write_histogram(buf, series, series_store.DURATION_SLOT)
    write_histogram(buf, series, series_store.UPSTREAM_TIME_SLOT)
    buf:put("\t")
    for code_index = 0, series_store.MAX_CODES do
        if series.count[code_index] > 0 then
            local status, method = series_store.decode(series, code_index)
            buf:put(method, "/", status, "=", series.count[code_index], " ")
        end
    end
    local label_fields = gsub(label, "[\n\t]", LABEL_REPLACEMENTS)
    buf:put("\t", failures or "", "\t", label_fields, "\n")
end

--- @treturn table a list of { labels, series } for the upstreams that have counters, such as retries. `labels` is in Prometheus's format.
--   The upstreams are collected here because the dict stores their series together with those of the routes.
local function write_routes_and_list_upstreams(dict, buf, send_chunk, yield)
    local upstreams = {}
    local series = SERIES()
    for id = 1, series_store.highest_id(dict) do
        local label = series_store.label_of(dict, id)
        if label then
            series_store.read(dict, id, series)
            local upstream = series_label.upstream_of(label)
            if upstream then
                local labels = 'upstream="' .. escape(upstream) .. '"'
                upstreams[#upstreams + 1] = { labels = labels, series = SERIES(series) } -- a copy, because `series` is reused
            else
                write_route(buf, label, series, series_store.failures_text(dict, id))
            end
        end
        if id % ITEMS_PER_CHUNK == 0 then
            send_chunk(buf:get())
            yield()
        end
    end
    send_chunk(buf:get())
    return upstreams
end

--- Write the compact line of each upstream in use. For example, with | in place of each tab:
--   #upstream|5|1|0|0|12|shop/web/80|3
-- The fields are:
--   5, 1, 0      the numbers of all, ejected and unhealthy endpoints
--   0            1 in panic mode, in which ejections are ignored because there are too many; otherwise 0
--   12           the requests in flight; empty if they are not counted
--   shop/web/80  the upstream's ID
--   3            the requests in its queue; empty if it has none
local function write_used_upstreams(for_each_used_upstream, buf, send_chunk)
    local count = 0
    for_each_used_upstream(function(summary)
        buf:put("#upstream\t", summary.peers, "\t", summary.ejected, "\t", summary.down, "\t", summary.panic and 1 or 0)
        buf:put("\t", summary.inFlight or "", "\t", summary.upstream, "\t", summary.hasQueue and summary.queued or "", "\n")
        count = count + 1
        if count % ITEMS_PER_CHUNK == 0 then
            send_chunk(buf:get())
        end
    end)
    send_chunk(buf:get())
end

-- The remaining metrics are in Prometheus's format. Each has a "writer": a function(buf, scrape, item, metric_name) that appends the
-- metric's lines for one item, such as an upstream.

local function upstream_counter_writer(slot)
    return function(buf, _, upstream_item, name)
        local count = upstream_item.series.slot[slot - 1]
        if count > 0 then
            buf:put(name, "{", upstream_item.labels, "} ", count, "\n")
        end
    end
end

local function single_value_writer(field)
    return function(buf, scrape, _, name)
        buf:put(name, " ", scrape[field], "\n")
    end
end

local function dict_writer(method)
    return function(buf, _, named_dict, name)
        local dict = named_dict.dict
        local bytes = dict[method](dict)
        buf:put(name, '{dict="', named_dict.name, '"} ', bytes, "\n")
    end
end

local SLOT = series_store.UPSTREAM_COUNTER_SLOTS

-- Write how many requests an upstream has refused, by reason: its circuit breaker was open ("limit"), or its queue was full or too slow
-- ("queue").
local function write_refusals(buf, _, upstream_item, name)
    local refused_at_limit = upstream_item.series.slot[SLOT.broken - 1]
    local refused_in_queue = upstream_item.series.slot[SLOT.overflowed - 1]
    if refused_at_limit > 0 then
        buf:put(name, "{", upstream_item.labels, ',reason="limit"} ', refused_at_limit, "\n")
    end
    if refused_in_queue > 0 then
        buf:put(name, "{", upstream_item.labels, ',reason="queue"} ', refused_in_queue, "\n")
    end
end

local function write_connections(buf, scrape, state, name)
    local count = scrape.get("connections_" .. state)
    if count then -- nginx may be built without stub_status
        buf:put(name, '{state="', state, '"} ', count, "\n")
    end
end

local function connection_count_writer(field)
    return function(buf, scrape, _, name)
        local count = scrape.counted[field]
        if count then -- nginx may be built without stub_status
            buf:put(name, " ", count, "\n")
        end
    end
end

-- How each metric is written. `list` names a list in `scrape`, and `write` is called for each item of that list. A metric without labels
-- uses the list scrape.once, whose single dummy item makes `write` run once.
local WRITERS = {
    retries_total = { list = "upstreams", write = upstream_counter_writer(SLOT.retries) },
    retries_denied_total = { list = "upstreams", write = upstream_counter_writer(SLOT.refused) }, -- refused retries, not requests
    ejections_total = { list = "upstreams", write = upstream_counter_writer(SLOT.ejections) },
    returns_total = { list = "upstreams", write = upstream_counter_writer(SLOT.returns) },
    refusals_total = { list = "upstreams", write = write_refusals },
    connections = { list = "states", write = write_connections },
    connections_accepted_total = { list = "once", write = connection_count_writer("accepted") },
    connections_dropped_total = { list = "once", write = connection_count_writer("dropped") },
    websockets = { list = "once", write = single_value_writer("websockets") },
    workers = { list = "once", write = single_value_writer("workers") },
    revision = { list = "once", write = single_value_writer("revision") },
    dict_capacity_bytes = { list = "dicts", write = dict_writer("capacity") },
    dict_free_bytes = { list = "dicts", write = dict_writer("free_space") },
    metrics_dropped_total = { list = "once", write = single_value_writer("dropped") },
}

local function write_line(buf, _, line)
    buf:put(line)
end

local function items_and_writer(scrape, name)
    local definition = WRITERS[match(name, "^headgate_proxy_(.*)$")]
    if definition then
        return scrape[definition.list], definition.write
    end
    -- Two kinds of metrics have no entry in WRITERS. The counters of filters, such as logins_total, come as finished lines of text.
    -- The metrics of routes, such as requests_total, are already in the compact lines, so filter_counters.lines returns no lines for them.
    return filter_counters.lines(scrape.dict, name), write_line
end

local function write_family(scrape, family, send_chunk, yield)
    local name, metric_type, help = family[1], family[2], family[4]
    local buf = scrape.buf
    local items, write = items_and_writer(scrape, name)
    local wrote_header = false
    for first = 1, #items, ITEMS_PER_CHUNK do
        for i = first, min(first + ITEMS_PER_CHUNK - 1, #items) do
            write(buf, scrape, items[i], name)
        end
        local chunk = buf:get()
        if chunk ~= "" then
            if not wrote_header then
                wrote_header = true
                chunk = "# HELP " .. name .. " " .. help .. "\n# TYPE " .. name .. " " .. metric_type .. "\n" .. chunk
            end
            send_chunk(chunk)
        end
        if #items > ITEMS_PER_CHUNK then
            yield()
        end
    end
end

--- @tparam table scrape the data sources; this function also stores intermediate results in it
--   dict: the shared dict with the metrics
--   dicts: a list of {name, dict}, the shared dicts whose size is reported
--   get: reads an nginx variable
--   counted: the numbers of `accepted` and `dropped` connections, if nginx provides them
--   each_used: function(visit), calls visit with the description of each upstream in use
--   revision: the current configuration revision
--   alive: function(pid), reports whether a worker is alive
-- @tparam function send_chunk takes a piece of text; it may yield
function _M.write(scrape, send_chunk, yield)
    scrape.buf = buffer.new()
    write_used_upstreams(scrape.each_used, scrape.buf, send_chunk)
    scrape.upstreams = write_routes_and_list_upstreams(scrape.dict, scrape.buf, send_chunk, yield)
    scrape.workers, scrape.websockets = worker_census.workers(scrape.dict, scrape.alive)
    scrape.dropped = scrape.dict:get(series_store.DROPPED_KEY) or 0
    scrape.states = { "active", "reading", "writing", "waiting" }
    scrape.once = { true }
    for _, family in ipairs(families) do
        write_family(scrape, family, send_chunk, yield)
    end
end

return _M

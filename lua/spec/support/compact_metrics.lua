--- Expands the proxy's compact metric lines into Prometheus series, as api/proxymetrics does in production.
local series_store = require "headgate.telemetry.series_store"

-- A histogram is its sum in milliseconds, followed by the count of each bucket. Trailing zeros are omitted. For example, "14 2 1" means 14
-- ms in total, two values in the first bucket and one in the second.
local function read_histogram(add, name, labels, field)
    local next_number = field:gmatch("%S+")
    add(name .. "_sum", labels, next_number() / 1000)
    local count = 0
    for bucket = 1, series_store.BUCKETS do
        count = count + (next_number() or 0)
        local bound = series_store.BOUNDS[bucket] or "+Inf"
        add(name .. "_bucket", labels .. ',le="' .. bound .. '"', count)
    end
    add(name .. "_count", labels, count)
end

-- The fields are: bytes received, bytes sent, two histograms, counts such as "GET/200=3", failures, and the route's labels.
local function read_route(add, fields)
    local received_bytes, sent_bytes, request_durations, upstream_durations, request_counts = unpack(fields, 1, 5)
    local host, ingress, service, port, kind = unpack(fields, 7) -- skips field 6, because this helper does not convert the failures
    ingress = ingress or ""
    -- The line omits the kind in two cases: the route belongs to an Ingress, or the requests matched no route (`ingress` is "").
    if not kind then
        kind = ingress == "" and "" or "Ingress"
    end
    local labels = ('host="%s",kind="%s",ingress="%s",service="%s",port="%s"'):format(
        host, kind, ingress, service or "", port or "")
    add("received_bytes_total", labels, received_bytes)
    add("sent_bytes_total", labels, sent_bytes)
    read_histogram(add, "request_duration_seconds", labels, request_durations)
    read_histogram(add, "upstream_duration_seconds", labels, upstream_durations)
    for method, status, count in request_counts:gmatch("(%u+)/(%w+)=(%d+)") do
        add("requests_total", ('%s,method="%s",status="%s"'):format(labels, method, status), count)
    end
end

-- The fields are: the numbers of all, ejected and down endpoints, the panic flag, the requests in flight, the upstream's ID, and its queue.
local function read_upstream(add, fields)
    local panic_flag, requests_in_flight, upstream_id = unpack(fields, 4, 6)
    local label = 'upstream="' .. upstream_id .. '"'
    for i, state in ipairs({ "all", "ejected", "down" }) do
        add("upstream_peers", label .. ',state="' .. state .. '"', fields[i])
    end
    add("upstream_panic", label, panic_flag)
    add("upstream_requests", label, requests_in_flight)
    add("upstream_queued_requests", label, fields[7])
end

local READERS = { ["#route/2"] = read_route, ["#upstream"] = read_upstream }

return function(line, values)
    local fields = {}
    for field in (line .. "\t"):gmatch("([^\t]*)\t") do
        fields[#fields + 1] = field
    end
    local function add_series(name, labels, value)
        local series = "headgate_proxy_" .. name .. "{" .. labels .. "}"
        assert(values[series] == nil, series)
        values[series] = tonumber(value)
    end
    local line_type = table.remove(fields, 1)
    local read = READERS[line_type]
    if read then
        read(add_series, fields)
    end
end

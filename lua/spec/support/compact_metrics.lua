--- Reads the compact lines of telemetry/exposition.lua, so that specs can ask for series by name.
-- In the product, the Go package api/proxymetrics does that, and also escapes the labels.
local metrics = require "headgate.telemetry.metrics"

local function read_histogram(add, name, labels, field)
    local next_number = field:gmatch("%S+")
    add(name .. "_sum", labels, next_number() / 1000)
    local count = 0
    for bucket = 1, metrics.BUCKETS do
        count = count + (next_number() or 0)
        local bound = metrics.BOUNDS[bucket] or "+Inf"
        add(name .. "_bucket", labels .. ',le="' .. bound .. '"', count)
    end
    add(name .. "_count", labels, count)
end

local function read_route(add, fields)
    local host, ingress, service, port, kind = unpack(fields, 7)
    ingress = ingress or ""
    local labels = ('host="%s",kind="%s",ingress="%s",service="%s",port="%s"'):format(
        host, kind or ingress ~= "" and "Ingress" or "", ingress, service or "", port or "")
    add("received_bytes_total", labels, fields[1])
    add("sent_bytes_total", labels, fields[2])
    read_histogram(add, "request_duration_seconds", labels, fields[3])
    read_histogram(add, "upstream_duration_seconds", labels, fields[4])
    for method, status, count in fields[5]:gmatch("(%u+)/(%w+)=(%d+)") do
        add("requests_total", ('%s,method="%s",status="%s"'):format(labels, method, status), count)
    end
end

local function read_upstream(add, fields)
    local label = 'upstream="' .. fields[6] .. '"'
    for i, state in ipairs({ "all", "ejected", "down" }) do
        add("upstream_peers", label .. ',state="' .. state .. '"', fields[i])
    end
    add("upstream_panic", label, fields[4])
    add("upstream_requests", label, fields[5])
end

local READERS = { ["#route"] = read_route, ["#upstream"] = read_upstream }

--- Add the series of a line to a table of values. Other lines than compact ones are ignored.
return function(line, values)
    local fields = {}
    for field in (line .. "\t"):gmatch("([^\t]*)\t") do
        fields[#fields + 1] = field
    end
    local read = READERS[table.remove(fields, 1)]
    if read then
        read(function(name, labels, value)
            local series = "headgate_proxy_" .. name .. "{" .. labels .. "}"
            assert(values[series] == nil, series)
            values[series] = tonumber(value)
        end, fields)
    end
end

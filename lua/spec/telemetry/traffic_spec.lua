local ffi = require "ffi"

local fixture = require "spec.support.fixture"
local metrics = require "headgate.telemetry.metrics"
local traffic = require "headgate.telemetry.traffic"

describe("traffic", function()
    -- Count three requests on route "a" and two on route "b", and decode the statistics that are queued for the daemon.
    -- For each route, the result has { second, requests, 4xx responses, 5xx responses, bytes sent, requests that took 10 to 25 ms }.
    -- The request with status 101 is a tunnel, which has no duration.
    local function queued_statistics(free_queue_bytes)
        local dict, queue, handover = fixture.dict(), fixture.dict(), fixture.handover()
        local function always(value) return function() return value end end
        queue.free_space = always(free_queue_bytes)
        metrics.prepare(dict)
        local collector = metrics.new({
            dict = dict, get = always("GET"), handover = handover, age = always(0.02),
            fields = { bytes_sent = always(100), response_time = always(0) },
            numbers = { whole = always(100), seconds = always(0) },
            traffic = traffic.new({ dict = queue, now = always(1000.5) }),
        })
        for i, status in ipairs({ 399, 400, 499, 500, 101 }) do
            handover.set_label(i < 4 and "a" or "b")
            collector:count(status)
        end
        collector:flush()
        collector:flush() -- has nothing to report
        local item, record, by_route = queue:rpop("items/1"), ffi.new("headgate_traffic"), {}
        while item ~= "" do
            ffi.copy(record, item, ffi.sizeof(record))
            item = item:sub(ffi.sizeof(record) + 1)
            by_route[item:sub(1, record.label_bytes)] =
                { record.second, record.requests, record.client_errors, record.errors, record.sent, record.durations[2] }
            item = item:sub(record.label_bytes + 1)
        end
        return by_route
    end

    it("reports each route that had requests", function()
        assert.same({ a = { 1000, 3, 2, 0, 300, 3 }, b = { 1000, 2, 0, 1, 200, 1 } }, queued_statistics(1e7))
    end)

    it("reports only the sum while the queue is nearly full", function()
        assert.same({ ["\1"] = { 1000, 5, 2, 1, 500, 4 } }, queued_statistics(1e6)) -- "\1" is the label of the sum
    end)
end)

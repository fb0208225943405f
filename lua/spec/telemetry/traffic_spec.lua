local ffi = require "ffi"

local fixture = require "spec.support.fixture"
local metrics = require "headgate.telemetry.metrics"
local traffic = require "headgate.telemetry.traffic"

describe("traffic", function()
    local function reported(free)
        local dict, queue, handed = fixture.dict(), fixture.dict(), fixture.handover()
        local function always(value) return function() return value end end
        queue.free_space = always(free)
        metrics.prepare(dict)
        local m = metrics.new({
            dict = dict, get = always("GET"), handover = handed, age = always(0.02),
            fields = { bytes_sent = always(100), response_time = always(0) },
            numbers = { whole = always(100), seconds = always(0) },
            traffic = traffic.new({ dict = queue, now = always(1000.5) }),
        })
        for i, status in ipairs({ 399, 400, 499, 500, 101 }) do
            handed.set_label(i < 4 and "a" or "b")
            m:count(status)
        end
        m:flush()
        m:flush() -- has nothing to report
        local item, r, list = queue:rpop("items/1"), ffi.new("headgate_traffic"), {}
        while item ~= "" do
            ffi.copy(r, item, ffi.sizeof(r))
            item = item:sub(ffi.sizeof(r) + 1)
            list[item:sub(1, r.label_bytes)] =
                { r.second, r.requests, r.client_errors, r.errors, r.sent, r.durations[2] }
            item = item:sub(r.label_bytes + 1)
        end
        return list
    end

    it("reports each route that had requests", function()
        assert.same({ a = { 1000, 3, 2, 0, 300, 3 }, b = { 1000, 2, 0, 1, 200, 1 } }, reported(1e7))
    end)

    it("reports only the sum while the queue is nearly full", function()
        assert.same({ ["\1"] = { 1000, 5, 2, 1, 500, 4 } }, reported(1e6))
    end)
end)

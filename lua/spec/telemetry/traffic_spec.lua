-- Tests the per-route traffic statistics, which each worker puts into a queue in shared memory for the daemon.
local ffi = require "ffi"

local fixture = require "spec.support.fixture"
local metrics = require "headgate.telemetry.metrics"
local outbox = require "headgate.telemetry.outbox"
local stores = require "spec.support.stores"
local traffic = require "headgate.telemetry.traffic"

describe("traffic", function()
    -- Each request sends 100 bytes and takes 20 ms. The request with status 101 is a tunnel, such as a WebSocket, and is in no duration
    -- bucket. A response comes from a pod, unless its status is a key of own_statuses.
    local REASONS = { [403] = "ip-denied", [404] = "application-4xx", [499] = "client-gave-up", [502] = "connection-refused" }
    local method, open_route
    before_each(function() method, open_route = "GET", nil end)

    local function queued_statistics(free_queue_bytes, statuses_of_a, own_statuses)
        local is_from_pod
        local function upstream_time() return is_from_pod and 0 or nil end
        local dict, queue = fixture.dict(), fixture.dict()
        local handover = fixture.handover()
        local function always(value) return function() return value end end
        queue.free_space = always(free_queue_bytes)
        metrics.prepare(dict)
        local collector = metrics.new({
            dict = dict, get = always(method), handover = handover, age = always(0.02),
            fields = { bytes_sent = always(100), response_time = upstream_time },
            numbers = { get_integer = always(100), get_seconds = upstream_time },
            traffic = traffic.new({ dict = queue, now = always(1000.5) }),
        })
        local function count_requests(route, statuses)
            for _, status in ipairs(statuses) do
                handover.set_label(route)
                is_from_pod = not (own_statuses or {})[status]
                collector:count(status, REASONS[status])
            end
        end
        count_requests("a", statuses_of_a or { 399, 400, 499 })
        count_requests("b", { 500, 101 })
        if open_route then
            collector:note_open_answer(open_route)
        end
        collector:flush()
        collector:flush() -- a second flush has nothing to report, so it must not queue another item
        -- The queued item is a sequence of C structs, each followed by its route's label.
        local item = queue:rpop(traffic.QUEUE_KEY)
        local record = traffic.Record()
        local by_route = {}
        while item ~= "" do
            ffi.copy(record, item, ffi.sizeof(record))
            item = item:sub(ffi.sizeof(record) + 1)
            local label = item:sub(1, record.label_bytes)
            by_route[label] = {
                second = record.second, requests = record.requests, status_4xx = record.client_errors, status_5xx = record.errors,
                sent = record.sent, timed = record.durations[2],
                answers = (statuses_of_a or open_route) and record.answers,
            }
            item = item:sub(record.label_bytes + 1)
        end
        return by_route
    end

    it("reports each route that had requests", function()
        assert.same({
            a = { second = 1000, requests = 3, status_4xx = 2, status_5xx = 0, sent = 300, timed = 3 },
            b = { second = 1000, requests = 2, status_4xx = 0, status_5xx = 1, sent = 200, timed = 1 },
        }, queued_statistics(1e7))
    end)

    it("counts the answers of pods and of the cache, but not the proxy's own redirects and refusals", function()
        local function answers(statuses, own_statuses) return queued_statistics(1e7, statuses, own_statuses).a.answers end
        assert.equal(0, answers({ 308, 302, 403, 499, 502 }, { [308] = true, [302] = true, [403] = true }))
        assert.equal(1, answers({ 308, 301, 502 }, { [308] = true }))
        assert.equal(1, answers({ 404, 502 }))
        assert.equal(1, answers({ 101, 502 }))
        assert.equal(1, answers({ 200, 502 }, { [200] = true }))
        method = "OPTIONS"
        assert.equal(0, answers({ 204, 502 }, { [204] = true }))
        assert.equal(1, answers({ 204, 502 }))
    end)

    it("reports the answer of a stream that is still open", function()
        open_route = "c"
        local c = queued_statistics(1e7).c
        assert.same({ 0, 1 }, { c.requests, c.answers })
    end)

    it("discards the records of the previous format, instead of passing them to the daemon", function()
        local queue, response = stores.dict(function() return 0 end), nil
        queue:rpush("items/1", "old")
        queue:rpush(traffic.QUEUE_KEY, "new")
        outbox.handler({ header = {}, print = function(parts) response = table.concat(parts) end }, queue, traffic.QUEUE_KEY)()
        assert.same({ "0 0\nnew", 0 }, { response, queue:llen("items/1") })
    end)

    it("reports only the sum while the queue is nearly full", function()
        local SUM_LABEL = "\1" -- the label that stands for all routes together
        assert.same({
            [SUM_LABEL] = { second = 1000, requests = 5, status_4xx = 2, status_5xx = 1, sent = 500, timed = 4 },
        }, queued_statistics(1e6)) -- the queue counts as nearly full below 4 MiB of free space
    end)
end)

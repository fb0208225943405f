local exposition = require "headgate.telemetry.exposition"
local families = require "headgate.telemetry.families"
local fixture = require "spec.support.fixture"
local metrics = require "headgate.telemetry.metrics"
local series_label = require "headgate.telemetry.series_label"
local series_store = require "headgate.telemetry.series_store"
local read_compact = require "spec.support.compact_metrics"
local work = require "spec.support.work"

-- The origin of a route: { kind, namespace, name, service, port }.
--
-- series_label.label(hostname, SOURCE) returns the "route label", one string that identifies the route in the metrics. A scrape turns a
-- route label into several Prometheus labels, such as host="a.test" and ingress="shop/web".
local SOURCE = { "Ingress", "shop", "web", "cart", "80" }

local function noop() end

describe("metrics", function()
    local dict, vars, now, deleted_labels, yields, handover
    local worker

    local function new_worker()
        return metrics.new({
            dict = dict, get = function(name) return vars[name] end,
            -- `fields` would read these values from nginx's request struct. The fakes return nothing, so the worker falls back to the
            -- nginx variables, which it reads through `numbers`.
            fields = { bytes_sent = function() end, response_time = function() end },
            numbers = {
                get_integer = function(name) return tonumber(vars[name]) end,
                get_seconds = function(name) return tonumber(vars[name]) end,
                is_non_empty = function(name) return (vars[name] or "") ~= "" end,
            },
            handover = handover, now = function() return now end,
            age = function() return vars.age end,
            yield = function() yields = yields + 1 end, block = noop,
            exists = function(label) return not deleted_labels[label] end,
        })
    end

    before_each(function()
        dict = fixture.dict()
        metrics.prepare(dict)
        vars = {}
        now = 1000
        deleted_labels = {}
        yields = 0
        handover = fixture.handover()
        worker = new_worker()
        worker.pid = 7
    end)

    local function count_request(collector, label, options)
        options = options or {}
        vars = {
            request_method = options.method or "GET", request_length = "100",
            bytes_sent = "1000", age = options.seconds or 0.02,
            upstream_response_time = options.upstream_time,
            headgate_upgrade = options.upgrade or "",
        }
        handover.set_label(label)
        if options.upstream_id ~= false then
            handover.set_upstream(options.upstream_id or "shop/cart/80")
        end
        collector:count(options.status or 200)
        handover.forget()
    end

    local function scrape(options)
        options = options or {}
        local text = {}
        exposition.write({
            dict = dict, dicts = { { name = "state", dict = dict } },
            get = function(name) return ({ connections_active = "3" })[name] end,
            each_used = function(visit)
                for _, upstream in ipairs(options.used or {}) do
                    visit(upstream)
                end
            end,
            revision = 12, alive = options.alive or function() return true end,
            counted = options.counted or {},
        }, function(piece) text[#text + 1] = piece end, function() yields = yields + 1 end)
        local samples = {}
        for line in table.concat(text):gmatch("[^\n]+") do
            read_compact(line, samples)
            local name, value = line:match("^([^#].*) (%S+)$")
            if name then
                assert.is_nil(samples[name], name)
                samples[name] = tonumber(value)
            end
        end
        return samples
    end

    -- The Prometheus labels of the route that most tests use, series_label.label("a.test", SOURCE).
    local PROMETHEUS_LABELS = 'host="a.test",kind="Ingress",ingress="shop/web",service="cart",port="80"'

    local function requests_series(method, status)
        return ('headgate_proxy_requests_total{%s,method="%s",status="%s"}'):format(PROMETHEUS_LABELS, method, status)
    end

    it("counts a negative duration as zero, for a wall clock that was set back", function()
        count_request(worker, series_label.label("a.test", SOURCE), { seconds = -7200 })
        worker:flush(function() end)
        local scraped = scrape()
        assert.equal(0, scraped["headgate_proxy_request_duration_seconds_sum{" .. PROMETHEUS_LABELS .. "}"])
        assert.equal(1, scraped["headgate_proxy_request_duration_seconds_count{" .. PROMETHEUS_LABELS .. "}"])
    end)

    it("counts by route, method and status", function()
        local label = series_label.label("a.test", SOURCE)
        count_request(worker, label)
        count_request(worker, label)
        count_request(worker, label, { method = "POST", status = 503 })
        count_request(worker, label, { method = "BREW" })
        count_request(worker, label, { method = "BEFORE" })
        -- The counts appear only after a flush. The two unknown methods then count as OTHER.
        assert.is_nil(scrape()[requests_series("GET", 200)])
        worker:tick(false)
        local scraped = scrape()
        assert.equal(2, scraped[requests_series("GET", 200)])
        assert.equal(1, scraped[requests_series("POST", 503)])
        assert.equal(2, scraped[requests_series("OTHER", 200)])
        assert.equal(500, scraped["headgate_proxy_received_bytes_total{" .. PROMETHEUS_LABELS .. "}"])
        assert.equal(5000, scraped["headgate_proxy_sent_bytes_total{" .. PROMETHEUS_LABELS .. "}"])
        assert.equal(12, scraped.headgate_proxy_revision)
        assert.equal(3, scraped['headgate_proxy_connections{state="active"}'])
    end)

    describe("of long requests", function()
        local label = series_label.label("a.test", SOURCE)

        local function buckets_from_10(name)
            local scraped, list = scrape(), {}
            for i, bound in ipairs({ "10", "30", "120", "600", "+Inf" }) do
                list[i] = scraped[("headgate_proxy_%s_duration_seconds_bucket{%s,le=\"%s\"}"):format(name, PROMETHEUS_LABELS, bound)]
            end
            return list
        end

        local function count_and_flush(seconds, upstream_time)
            count_request(worker, label, { seconds = seconds, upstream_time = upstream_time })
            worker:tick(false)
        end

        it("have buckets up to 600 s", function()
            for _, seconds in ipairs({ 10, 10.001, 30, 31, 120, 121, 600, 601 }) do
                count_and_flush(seconds, "45.000")
            end
            count_and_flush(1)
            assert.same({ 2, 4, 6, 8, 9 }, buckets_from_10("request"))
            assert.same({ 0, 0, 8, 8, 8 }, buckets_from_10("upstream"))
        end)
    end)

    describe("in a dict that workers of format 1 have used", function()
        local label = series_label.label("a.test", SOURCE)
        local OLD_KEYS = { format = 1, next = 1, ["id/" .. label] = 1, ["label/1"] = label, ["v/1"] = ("\1"):rep(880), dropped = 5 }

        before_each(function()
            dict:flush_all()
            for key, value in pairs(OLD_KEYS) do
                dict:safe_set(key, value)
            end
            dict:safe_set("workers", 4)
            metrics.prepare(dict)
        end)

        it("use none of their keys, and leave them none to write to", function()
            count_request(worker, label)
            worker:tick(false)
            for key in pairs(OLD_KEYS) do
                assert.equal(key == "format" and 2 or nil, dict:get(key), key)
            end
            assert.equal(1, scrape()[requests_series("GET", 200)])
        end)

        it("give no new worker the number of an old one", function()
            worker:tick(false)
            assert.equal(5, worker.worker_number)
        end)

        it("keep their counts in the next reload", function()
            count_request(worker, label)
            worker:tick(false)
            metrics.prepare(dict)
            assert.equal(1, scrape()[requests_series("GET", 200)])
        end)
    end)

    it("fits a series with its key into 1 KiB of the dict", function()
        local NODE_BYTES = 68 -- what nginx adds to each entry
        assert.is_true(NODE_BYTES + #"2/v/999999" + require("ffi").sizeof(series_store.Series) <= 1024)
    end)

    it("puts durations into cumulative buckets, and leaves out tunnels", function()
        local label = series_label.label("a.test", SOURCE)
        for _, seconds in ipairs({ 0, 0.004, 0.03, 0.2, 3, 60 }) do
            count_request(worker, label, { seconds = seconds, upstream_time = "9.000, 0.030" })
        end
        count_request(worker, label, { upstream_time = "-" }) -- takes the default 0.02 s, and has no upstream time
        count_request(worker, label, { seconds = 3600, status = 101, upstream_time = "3600.000" }) -- a tunnel, such as a WebSocket
        worker:tick(false)
        local scraped = scrape()
        local function bucket(name, le)
            return scraped["headgate_proxy_" .. name .. "_duration_seconds_bucket{" .. PROMETHEUS_LABELS .. ',le="'
                .. le .. '"}']
        end
        -- Without the tunnel, the durations are 0, 0.004, 0.02, 0.03, 0.2, 3 and 60 seconds.
        for le, want in pairs({
            ["0.005"] = 2, ["0.025"] = 3, ["0.05"] = 4, ["0.1"] = 4, ["0.25"] = 5, ["5"] = 6, ["10"] = 6, ["+Inf"] = 7,
        }) do
            assert.equal(want, bucket("request", le), le)
        end
        -- Six requests have an upstream time. Only their last attempt counts, which took 0.03 seconds.
        assert.equal(6, bucket("upstream", "0.05"))
        assert.equal(6, scraped["headgate_proxy_upstream_duration_seconds_count{" .. PROMETHEUS_LABELS .. "}"])
        assert.near(0.18, scraped["headgate_proxy_upstream_duration_seconds_sum{" .. PROMETHEUS_LABELS .. "}"], 1e-9)
    end)

    it("has a bucket for each bound", function()
        for i, bound in ipairs(series_store.BOUNDS) do
            assert.equal(i, series_store.bucket(bound))
            assert.equal(i + 1, series_store.bucket(bound + 1e-6))
        end
        assert.equal(series_store.BUCKETS, #series_store.BOUNDS + 1)
    end)

    it("sums the counts of all workers, and keeps them when a worker dies", function()
        local worker2 = new_worker()
        local label = series_label.label("a.test", SOURCE)
        local name = requests_series("GET", 200)
        count_request(worker, label)
        count_request(worker2, label)
        count_request(worker2, label)
        worker:tick(false)
        worker2:tick(false)
        assert.equal(3, scrape()[name])
        -- worker2 counts one more request, but is killed before it can flush. worker3 replaces it. Only that one request is lost.
        local worker3 = new_worker()
        count_request(worker2, label)
        worker3:tick(false)
        assert.equal(3, scrape()[name])
        count_request(worker3, label)
        worker3:tick(false)
        assert.equal(4, scrape()[name])
    end)

    it("flushes each request of an exiting worker at once", function()
        local label = series_label.label("a.test", SOURCE)
        worker:tick(true)
        count_request(worker, label)
        assert.equal(1, scrape()[requests_series("GET", 200)])
    end)

    it("makes an exiting worker wait for the lock, because it has no later flush", function()
        local label = series_label.label("a.test", SOURCE)
        local milliseconds = 0
        worker.block = function()
            milliseconds = milliseconds + 1
            if milliseconds % 1000 == 0 then -- the lock of a dead worker expires
                dict:delete("lock")
            end
        end
        count_request(worker, label)
        dict:safe_set("lock", 99)
        worker:tick(true)
        assert.equal(1, scrape()[requests_series("GET", 200)])

        dict:safe_set("lock", 99)
        count_request(worker, label)
        assert.equal(2, scrape()[requests_series("GET", 200)])
    end)

    it("loses no count if the worker begins to exit while a flush waits for the lock", function()
        worker.yield = function()
            worker.yield = noop
            dict:delete("lock")
            worker:tick(true)
            count_request(worker, "", { status = 404 })
        end
        count_request(worker, series_label.label("a.test", SOURCE))
        dict:safe_set("lock", 99)
        worker:tick(false)
        local scraped = scrape()
        assert.equal(1, scraped[requests_series("GET", 200)])
        assert.equal(1, scraped['headgate_proxy_requests_total{host="",kind="",ingress="",service="",port="",method="GET",status="404"}'])
    end)

    it("reuses no entry twice if the worker begins to exit between two batches of a flush", function()
        local ROUTES = 150
        for i = 1, ROUTES do
            count_request(worker, series_label.label(i .. ".test", SOURCE))
        end
        worker.yield = function()
            worker.yield = noop
            worker:tick(true)
            count_request(worker, series_label.label("1.test", SOURCE))
        end
        worker:tick(false)
        assert.equal(ROUTES, #worker.entry_pool)
    end)

    it("has one series for requests that match nothing", function()
        -- An empty label and a missing label both mean that no host has matched.
        count_request(worker, "", { status = 404 })
        count_request(worker, "", { status = 404 })
        count_request(worker, nil, { status = 400 })
        worker:tick(false)
        local scraped = scrape()
        local empty = 'host="",kind="",ingress="",service="",port="",method="GET",status="'
        assert.equal(2, scraped["headgate_proxy_requests_total{" .. empty .. '404"}'])
        assert.equal(1, scraped["headgate_proxy_requests_total{" .. empty .. '400"}'])
    end)

    it("limits the number of series that a backend can create with unusual statuses", function()
        local label = series_label.label("a.test", SOURCE)
        for status = 100, 999 do
            count_request(worker, label, { status = status })
        end
        worker:tick(false)
        local n, sum = 0, 0
        for name, value in pairs(scrape()) do
            if name:find("^headgate_proxy_requests_total") then
                n = n + 1
                sum = sum + value
            end
        end
        assert.equal(series_store.MAX_CODES + 1, n) -- the last series collects all other statuses
        assert.equal(900, sum)
        assert.truthy(scrape()[requests_series("OTHER", "other")])
    end)

    it("replaces tabs and line feeds in labels, because they separate fields", function()
        count_request(worker, series_label.label("a\tb", { "Ingress", "n\n", "x", "s", "p" }))
        worker:tick(false)
        assert.equal(1, scrape()['headgate_proxy_requests_total{host="a b",kind="Ingress",'
            .. 'ingress="n /x",service="s",port="p",method="GET",status="200"}'])
    end)

    it("counts objects of different kinds and the same name apart", function()
        for _, kind in ipairs({ "Ingress", "HTTPRoute", "HTTPRoute" }) do
            count_request(worker, series_label.label("a.test", { kind, "n", "x", "s", "p" }))
        end
        worker:tick(false)
        local series = 'headgate_proxy_requests_total{host="a.test",kind="%s",ingress="n/x",'
            .. 'service="s",port="p",method="GET",status="200"}'
        assert.equal(1, scrape()[series:format("Ingress")])
        assert.equal(2, scrape()[series:format("HTTPRoute")])
    end)

    it("sets only the host label if there is no route, or the route has no source", function()
        count_request(worker, series_label.label("a.test"), { status = 404 })
        count_request(worker, series_label.label("b.test", {}))
        worker:tick(false)
        for _, host in ipairs({ "a.test", "b.test" }) do
            local labels = 'host="' .. host .. '",kind="",ingress="",service="",port="",method'
            local found
            for name in pairs(scrape()) do
                found = found or name:find(labels, 1, true)
            end
            assert.truthy(found, host)
        end
    end)

    it("removes the series of a deleted route after GONE_SECONDS", function()
        -- sweep() deletes the series of a route that has been gone for GONE_SECONDS, counted from the first sweep that found it gone.
        local label = series_label.label("a.test", SOURCE)
        count_request(worker, label)
        worker:tick(false)
        local name = requests_series("GET", 200)
        deleted_labels[label] = true
        worker:sweep()
        now = now + series_store.GONE_SECONDS - 1
        worker:sweep()
        assert.equal(1, scrape()[name])
        deleted_labels[label] = nil -- the route comes back, which resets the wait
        worker:sweep()
        deleted_labels[label] = true
        worker:sweep()
        now = now + series_store.GONE_SECONDS
        worker:sweep()
        assert.is_nil(scrape()[name])
        for key in pairs(dict.values) do
            assert.is_nil(key:match("^v/") or key:match("^id/") or key:match("^label/"), key)
        end
        -- A new request recreates the series, and reuses its ID.
        deleted_labels[label] = nil
        count_request(worker, label)
        worker:tick(false)
        assert.equal(1, scrape()[name])
        assert.equal(1, series_store.highest_id(dict)) -- no second ID was needed
    end)

    it("keeps working when the dict is full, and counts the dropped updates", function()
        dict.limit = 3000 -- bytes
        for i = 1, 50 do
            count_request(worker, series_label.label("host" .. i .. ".test", SOURCE))
        end
        worker:tick(false)
        local scraped = scrape()
        assert.is_true(scraped.headgate_proxy_metrics_dropped_total > 0)
        local before = scraped.headgate_proxy_metrics_dropped_total
        for i = 1, 50 do
            count_request(worker, series_label.label("host" .. i .. ".test", SOURCE))
        end
        worker:tick(false)
        assert.is_true(scrape().headgate_proxy_metrics_dropped_total > before)
    end)

    it("reports the counters of upstreams until they are deleted", function()
        local counts = {
            retries = 2,
            refused = 1,
            ejections = 1, returns = 0,
            broken = 3,
            overflowed = 4,
        }
        -- The fake hands its counts over only once, so the second tick must add nothing.
        worker.peers = { take_counts = function(_, each)
            if counts then
                each("shop/cart/80#x", counts)
                counts = nil
            end
        end }
        worker:tick(false)
        worker:tick(false)
        -- Gauges such as the number of peers do not pass through the dict. The scrape reads them from the upstreams in `used`.
        local scraped = scrape({ used = { {
            upstream = "shop/cart/80#x", peers = 3, ejected = 1, down = 0, inFlight = 5,
            panic = true,
        } } })
        local upstream_label = '{upstream="shop/cart/80#x"'
        assert.equal(2, scraped["headgate_proxy_retries_total" .. upstream_label .. "}"])
        assert.equal(1, scraped["headgate_proxy_retries_denied_total" .. upstream_label .. "}"])
        assert.equal(1, scraped["headgate_proxy_ejections_total" .. upstream_label .. "}"])
        assert.equal(3, scraped["headgate_proxy_refusals_total" .. upstream_label .. ',reason="limit"}'])
        assert.equal(4, scraped["headgate_proxy_refusals_total" .. upstream_label .. ',reason="queue"}'])
        assert.equal(3, scraped["headgate_proxy_upstream_peers" .. upstream_label .. ',state="all"}'])
        assert.equal(5, scraped["headgate_proxy_upstream_requests" .. upstream_label .. "}"])
        assert.equal(1, scraped["headgate_proxy_upstream_panic" .. upstream_label .. "}"])
        deleted_labels[series_label.UPSTREAM_LABEL_PREFIX .. "shop/cart/80#x"] = true
        worker:sweep()
        now = now + series_store.GONE_SECONDS
        worker:sweep()
        assert.is_nil(scrape()["headgate_proxy_retries_total" .. upstream_label .. "}"])
    end)

    it("counts workers that a scrape has missed while they were paused", function()
        local worker2 = new_worker()
        worker2.pid = 8
        worker:tick(false)
        worker2:tick(false)
        -- A paused worker does not renew its key in the shared dict, so the key expires.
        dict:delete("w/1")
        dict:delete("w/2")
        assert.equal(0, scrape().headgate_proxy_workers)
        worker:tick(false)
        worker2:tick(false)
        assert.equal(2, scrape().headgate_proxy_workers)
    end)

    it("reports the open WebSockets of all live workers", function()
        local worker2 = new_worker()
        worker2.pid = 8
        local request_key
        handover.place = function() return request_key end
        -- Open one WebSocket in the first worker (request 1), and two in the second (requests 2 and 3). Each is followed by an ordinary
        -- request, which track_upgrade() must not count.
        for i, collector in ipairs({ worker, worker2, worker2 }) do
            request_key = i
            vars = { headgate_upgrade = "websocket" }
            collector:track_upgrade()
            request_key = 0
            vars = { headgate_upgrade = "" }
            collector:track_upgrade()
        end
        worker:tick(false)
        worker2:tick(false)
        assert.equal(3, scrape().headgate_proxy_websockets)
        assert.equal(2, scrape().headgate_proxy_workers)
        request_key = 2 -- the second worker's first WebSocket ends
        count_request(worker2, "", { status = 101, upgrade = "websocket" })
        -- This request asked for a WebSocket, but got a 404 before it had an upstream. It was never counted as open, so its end must not
        -- lower the count.
        count_request(worker2, "", { status = 404, upgrade = "websocket", upstream_id = false })
        worker2:tick(false)
        assert.equal(2, scrape().headgate_proxy_websockets)
        worker2:tick(true) -- an exiting worker flushes after each request
        assert.equal(2, scrape().headgate_proxy_websockets)
        request_key = 3 -- the second worker's other WebSocket ends
        count_request(worker2, "", { status = 101, upgrade = "websocket" })
        assert.equal(1, scrape().headgate_proxy_websockets)
        -- The exiting worker has no WebSocket left, so it is not counted any more. A dead worker is never counted.
        assert.equal(1, scrape().headgate_proxy_workers)
        assert.equal(0, scrape({ alive = function() return false end }).headgate_proxy_workers)
    end)

    it("yields while it flushes, sweeps and renders", function()
        for i = 1, 1000 do
            count_request(worker, series_label.label("host" .. i .. ".test", SOURCE))
        end
        worker:tick(false)
        -- The first tick also sweeps, and a sweep yields after every 10 routes.
        assert.is_true(yields >= 100, "adding and sweeping: " .. yields)
        yields = 0
        -- The exposition writes 64 routes per piece, so 1000 routes need at least 15 pieces.
        local pieces, longest = 0, 0
        exposition.write({
            dict = dict, dicts = {}, get = noop, each_used = noop, revision = 1,
            alive = function() return true end, counted = {},
        }, function(piece)
            local _, lines = piece:gsub("\n", "\n")
            pieces = pieces + 1
            longest = math.max(longest, lines)
        end, function() yields = yields + 1 end)
        assert.is_true(pieces >= 15, pieces .. " pieces")
        assert.is_true(longest <= 510, longest .. " lines") -- one piece with all 1000 routes would have at least 1000 lines
        assert.is_true(yields >= 1)
    end)

    it("does about the same work between two yields for 150 and for 900 hosts", function()
        local function max_instructions_between_yields(hosts, f)
            for i = 1, hosts do
                count_request(worker, series_label.label("host" .. i .. ".test", SOURCE))
            end
            local _, longest = work.count(f)
            return longest
        end
        local function flush(yield)
            worker:flush(yield)
        end
        local function write_metrics(yield)
            exposition.write({
                dict = dict, dicts = {}, get = noop, each_used = noop, revision = 1,
                alive = function() return true end, counted = {},
            }, yield, yield) -- sending a piece of text may yield too
        end
        for what, f in pairs({ flushing = flush, rendering = write_metrics }) do
            local few, many = max_instructions_between_yields(150, f), max_instructions_between_yields(900, f)
            assert.is_true(many <= 1.5 * few, what .. ": " .. many .. " instructions, " .. few)
        end
    end)

    it("keeps only as many local entries as there are active routes per second", function()
        -- An entry holds a worker's local counts for one route. In each second, 10 other routes get requests. They must reuse the entries
        -- of the previous second, so that there are never more than 10.
        local function entries()
            local n = #worker.entry_pool
            for _ in pairs(worker.entries) do
                n = n + 1
            end
            return n
        end
        for second = 1, 20 do
            for i = 1, 10 do
                count_request(worker, series_label.label("h" .. second .. "." .. i, SOURCE))
            end
            assert.equal(10, entries())
            worker:tick(false)
            assert.equal(10, entries())
        end
        local scraped, sum = scrape(), 0
        for name, value in pairs(scraped) do
            if name:find("^headgate_proxy_requests_total") then
                sum = sum + value
            end
        end
        assert.equal(200, sum)
    end)

    it("loses no request that is counted during a flush", function()
        local label = series_label.label("a.test", SOURCE)
        for i = 1, 300 do -- enough entries to make the flush yield
            count_request(worker, series_label.label("h" .. i, SOURCE))
        end
        count_request(worker, label)
        local requests_during_flush = 0
        worker:flush(function()
            requests_during_flush = requests_during_flush + 1
            count_request(worker, label)
            count_request(worker, series_label.label("h1", SOURCE))
        end)
        assert.is_true(requests_during_flush > 0)
        worker:tick(false)
        local function total(host)
            local sum = 0
            for name, value in pairs(scrape()) do
                if name:find("^headgate_proxy_requests_total") and name:find(host, 1, true) then
                    sum = sum + value
                end
            end
            return sum
        end
        assert.equal(1 + requests_during_flush, total('"a.test"'))
        assert.equal(1 + requests_during_flush, total('"h1"'))
    end)

    it("reports connection totals only if nginx provides them", function()
        local function total(what, counted)
            return scrape({ counted = counted })["headgate_proxy_connections_" .. what .. "_total"]
        end
        assert.equal(7, total("accepted", { accepted = 7, dropped = 2 }))
        assert.equal(2, total("dropped", { accepted = 7, dropped = 2 }))
        assert.is_nil(total("accepted"))
    end)

    it("allocates no memory for repeated requests", function()
        local label = series_label.label("a.test", SOURCE)
        count_request(worker, label, { upstream_time = "0.001" })
        worker:tick(false)
        collectgarbage()
        collectgarbage("stop")
        local count = worker.count
        local before = collectgarbage("count")
        for _ = 1, 1000 do
            count(worker, 200)
        end
        local grown = collectgarbage("count") - before
        collectgarbage("restart")
        assert.is_true(grown < 8, grown .. " KiB for 1000 requests")
    end)

    it("has the common prefix and a help sentence for each family", function()
        for _, family in ipairs(families) do
            local name, help = family[1], family[4]
            assert.truthy(name:find("^headgate_proxy_"))
            assert.truthy(help:find("%.$"), name)
        end
    end)
end)

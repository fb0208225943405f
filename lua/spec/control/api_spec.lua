-- Tests of the API through which the daemon configures nginx.
local control = require "headgate.control.api"
local fixture = require "spec.support.fixture"
local push_lock = require "headgate.control.push_lock"
local parse_headers = require("headgate.control.push").parse_headers
local report = require "headgate.control.report"

local function headers(overrides)
    local values = {
        ["X-Headgate-Schema"] = "1", ["X-Headgate-Pusher"] = "p1", ["X-Headgate-Revision"] = "5",
        ["X-Headgate-Base"] = "4", ["X-Headgate-Part"] = "1/2",
    }
    for k, v in pairs(overrides or {}) do
        values[k] = v
    end
    return function(name) return values[name] end
end

describe("push headers", function()
    it("are read", function()
        assert.same({ schema = 1, pusher = "p1", revision = 5, base = 4, part = 1, parts = 2 },
            parse_headers(headers()))
        assert.equal("*", parse_headers(headers({ ["X-Headgate-Base"] = "*" })).base)
    end)

    local bad = {
        { "X-Headgate-Schema", "one" }, { "X-Headgate-Pusher", "a b" },
        { "X-Headgate-Revision", "1e3" },
        { "X-Headgate-Revision", "-1" }, { "X-Headgate-Revision", ("9"):rep(16) },
        { "X-Headgate-Base", "" }, { "X-Headgate-Part", "0/1" }, { "X-Headgate-Part", "2/1" },
        { "X-Headgate-Part", "1" },
    }
    for _, case in ipairs(bad) do
        local name, value = case[1], case[2]
        it("refuse " .. name .. ": " .. value, function()
            local push, err = parse_headers(headers({ [name] = value }))
            assert.is_nil(push)
            assert.is_string(err)
        end)
    end
end)

describe("push lock", function()
    local function push(pusher, revision, part)
        return { pusher = pusher, revision = revision, part = part }
    end

    it("admits one pusher at a time, and requires its parts in order", function()
        local lock = push_lock.new(fixture.dict(), function() return 1 end)
        assert.is_true(lock:take(push("a", 5, 1)))
        assert.same({ nil, "busy", "a" }, { lock:take(push("b", 5, 1)) })
        assert.is_true(lock:take(push("a", 5, 2)))
        assert.same({ nil, "base", "a" }, { lock:take(push("a", 5, 4)) }) -- part 3 is missing
        assert.same({ nil, "base", "a" }, { lock:take(push("a", 6, 3)) }) -- part 3 of another revision
        assert.is_true(lock:take(push("a", 6, 1))) -- the holder may start a new push
        lock:release()
        assert.is_true(lock:take(push("b", 5, 1)))
    end)

    it("expires after 10 monotonic seconds, even if the dict's TTL does not", function()
        local clock, dict = 1, fixture.dict() -- the fake dict ignores TTLs
        local lock = push_lock.new(dict, function() return clock end)
        assert.is_true(lock:take(push("a", 5, 1)))
        clock = 10.9
        assert.same({ nil, "busy", "a" }, { lock:take(push("b", 5, 1)) })
        clock = 11
        assert.same({ nil, "base" }, { lock:take(push("a", 5, 2)) }) -- part 1 is forgotten, and nobody holds the lock
        assert.is_true(lock:take(push("b", 5, 1)))
        assert.is_true(lock:take(push("b", 5, 2)))
    end)

    it("does not take a later part without the first", function()
        local lock = push_lock.new(fixture.dict(), function() return 1 end)
        assert.same({ nil, "base" }, { lock:take(push("a", 5, 2)) })
    end)
end)

describe("a control call", function()
    --- Call the API in a fake worker, and return the decoded response. The options are:
    --   method, uri: the request; the default is GET /v1/state
    --   reports: the workers that have reported at time 0. { [7] = "g1" } is the worker with PID 7, running generation "g1" of nginx.conf.
    --   retired: true if a reload has replaced the worker that handles the call
    --   meta: the shared dict with the metadata, if the test needs its own
    --   dict_replaced: true if a reload has replaced the shared dict that holds the worker's configuration
    --   gone: the PID of a worker that has exited
    --   has_proc: true if /proc confirms which workers are alive. Without it, a worker is only assumed to be alive.
    --   now: the current time in seconds
    --   ports: the pushed object "setting/ports"
    local function call_api(options)
        local dict, meta = fixture.dict(), options.meta or fixture.dict()
        -- Each configuration dict stores its own ID under "boot", here "b". The metadata dict stores the ID of the newest one.
        dict:safe_set("boot", "b")
        meta:safe_set("boot", options.dict_replaced and "c" or "b")
        for pid, generation in pairs(options.reports or {}) do
            meta:safe_set("w/" .. pid, fixture.encode({
                pid = pid, generation = generation, revision = 0, at = 0, errors = {},
            }))
        end
        dict.capacity, dict.free_space = function() return 1 end, function() return 1 end
        meta.get_keys = function()
            local keys = {}
            for k in pairs(meta.values) do
                keys[#keys + 1] = k
            end
            return keys
        end
        local function is_worker_alive(pid)
            local is_certain = options.has_proc
            return pid ~= options.gone, is_certain
        end
        local response = {}
        local handle_request = control.new({
            dict = dict, meta = meta, config = { build = "new", generation = "g2" },
            encode = fixture.encode, decode = fixture.decode,
            state = {
                refresh = function() return meta.values.revision or 0 end,
                stamp = function() return 1 end,
                kind = function(_, _, build) return { get = function() return options.ports and build(options.ports) end } end,
            },
            master_pid = function() return 1 end, nginx_version = "1.22.1",
            retired = function() return options.retired end,
            new_liveness_check = function() return is_worker_alive end,
            now = function() return options.now or 0 end,
            ngx = {
                header = {}, now = function() return 0 end,
                req = { get_method = function() return options.method or "GET" end, clear_header = function() end },
                var = { uri = options.uri or "/v1/state" },
                print = function(body) response.body = fixture.decode(body) end,
            },
        })
        handle_request()
        return response.body
    end

    for _, case in ipairs({
        { "GET", "/v1/state" }, { "PUT", "/v1/state" }, { "GET", "/v1/keys" },
        { "POST", "/v1/regex" }, { "GET", "/v1/peers" },
    }) do
        local method, uri = case[1], case[2]
        it("is rejected by a worker that a reload has replaced: " .. method .. " " .. uri, function()
            assert.equal("exiting", call_api({ method = method, uri = uri, retired = true }).error)
            assert.equal("exiting", call_api({ method = method, uri = uri, dict_replaced = true }).error)
        end)
    end

    it("returns the build and the generation, and lists only live workers", function()
        local status = call_api({ reports = { [7] = "g1", [8] = "g2" }, gone = 7 })
        assert.same({ "new", "g2" }, { status.luaBuild, status.generation })
        assert.equal(1, #status.workers)
        assert.equal(8, status.workers[1].pid)
    end)

    it("returns the Ingress class of each address that has one", function()
        local ports = { classes = { { name = "public", addresses = { "192.0.2.20", "2001:db8::20" } } } }
        assert.same({ ["192.0.2.20"] = "public", ["2001:db8::20"] = "public" }, call_api({ ports = ports }).classes)
        assert.same({}, call_api({ ports = {} }).classes)
        assert.same({}, call_api({}).classes)
    end)

    it("tells which workers take no more connections", function()
        local meta, is_shutting_down = fixture.dict(), false
        meta:safe_set("boot", "b")
        local function report_before_and_during_shutdown(pid, leaving)
            local worker_report = report.new({
                meta = meta, now = function() return 0 end, encode = fixture.encode, leaving = leaving,
            })
            worker_report.pid = pid
            is_shutting_down = false
            worker_report:write()
            is_shutting_down = true
            worker_report:write()
        end
        report_before_and_during_shutdown(7, function() return is_shutting_down end)
        report_before_and_during_shutdown(8, nil) -- without the callback, a worker is never listed as leaving
        local status = call_api({ meta = meta }) -- lists the workers by PID: first 7, then 8
        assert.is_true(status.workers[1].leaving)
        assert.is_nil(status.workers[2].leaving)
    end)

    it("yields after every 100 regexes that it validates", function()
        local yields, checks_since_yield, max_checks_between_yields = 0, 0, 0
        local response
        local patterns = {}
        for i = 1, 1000 do
            patterns[i] = "/" .. i
        end
        local handle_request = control.new({
            dict = fixture.dict(), meta = fixture.dict(), config = {}, encode = fixture.encode,
            now = function() return 0 end,
            decode = function() return patterns end, retired = function() return false end,
            ngx = {
                header = {}, var = { uri = "/v1/regex" },
                req = {
                    clear_header = function() end,
                    get_method = function() return "POST" end, read_body = function() end,
                    get_body_data = function() return "[]" end, get_body_file = function() end,
                },
                re = { find = function()
                    checks_since_yield = checks_since_yield + 1
                    max_checks_between_yields = math.max(max_checks_between_yields, checks_since_yield)
                end },
                print = function(body) response = body end,
            },
            yield = function()
                yields = yields + 1
                checks_since_yield = 0
            end,
        })
        handle_request()
        local _, valid_count = response:gsub("null", "")
        assert.equal(1000, valid_count)
        assert.equal(10, yields)
        assert.equal(100, max_checks_between_yields)
    end)

    it("lists a worker that hangs, with the age of its report", function()
        local status = call_api({ reports = { [8] = "g2" }, now = 60, has_proc = true })
        assert.same({ 8, 60000 }, { status.workers[1].pid, status.workers[1].seenMs })
    end)

    it("forgets a report that is not renewed, where /proc shows no workers", function()
        local meta = fixture.dict()
        -- Without /proc, a silent worker cannot be told from a dead one, so its report expires after 10 seconds.
        local function workers(now)
            local status = call_api({ reports = { [8] = "g2" }, meta = meta, now = now })
            return #status.workers, meta:get("w/8") ~= nil
        end
        assert.same({ 1, true }, { workers(10) })
        assert.same({ 0, false }, { workers(10.1) })
    end)
end)

describe("a worker's report", function()
    -- TTLs follow the wall clock. With a TTL, setting the clock forward would expire all reports, and a healthy host would give up its
    -- virtual IP.
    it("is stored without a TTL", function()
        local meta = fixture.dict()
        function meta:safe_set(key, value, ttl)
            self.values[key], self.last_ttl = value, ttl
            return true
        end
        local worker_report = report.new({
            meta = meta, now = function() return 7 end, encode = fixture.encode,
        })
        worker_report.pid = 8
        assert.is_true(worker_report:write())
        assert.is_nil(meta.last_ttl)
        assert.equal(7, fixture.decode(meta:get("w/8")).at)
    end)
end)

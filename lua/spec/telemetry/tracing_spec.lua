local fixture = require "spec.support.fixture"
local traceparent = require "headgate.telemetry.traceparent"
local tracing = require "headgate.telemetry.tracing"

local TRACE, SPAN = "0bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
local IDS = "-" .. TRACE .. "-" .. SPAN .. "-"

local function generator()
    local ids = traceparent.generator()
    ids.seed("twenty-four fixed bytes.")
    return ids
end

describe("traceparent", function()
    it("is valid as W3C Trace Context says", function()
        for header, want in pairs({
            ["00" .. IDS .. "01"] = true, ["cc" .. IDS .. "ff"] = true,
            ["01" .. IDS .. "01-more"] = true, ["01" .. IDS .. "01more"] = false,
            ["00" .. IDS .. "01-more"] = false, ["ff" .. IDS .. "01"] = false,
            ["00" .. IDS:upper() .. "01"] = false, ["00" .. IDS .. "1"] = false, [""] = false,
            ["00-" .. ("0"):rep(32) .. "-" .. SPAN .. "-01"] = false,
            ["00-" .. TRACE .. "-" .. ("0"):rep(16) .. "-01"] = false,
        }) do
            assert.equal(want, traceparent.valid(header), header)
        end
        local good = "00" .. IDS .. "01"
        for i = 1, #good do
            assert.is_false(traceparent.valid(good:sub(1, i - 1) .. "g" .. good:sub(i + 1)), i)
        end
    end)

    it("keeps the trace and the flags that are known", function()
        for flags = 0, 255 do
            local parent = ("01%s%02x-more"):format(IDS, flags)
            assert.equal(flags % 2 == 1, traceparent.sampled(parent))
            assert.matches("^00%-" .. TRACE .. "%-%x+%-0" .. (flags % 4 < 2 and 1 or 3) .. "$",
                generator().make(parent, true))
        end
    end)

    it("never repeats a part of an ID, also once it is compiled", function()
        local ids, seen = generator(), {}
        for _ = 1, 5000 do
            local header = ids.make()
            assert(traceparent.valid(header), header)
            for _, at in ipairs({ 4, 20, 37 }) do
                assert(not seen[header:sub(at, at + 15)], header)
                seen[header:sub(at, at + 15)] = true
            end
        end
    end)
end)

describe("tracing", function()
    local tracer, dict, vars, now, lot, age, timers

    before_each(function()
        dict, vars, now, lot, age = fixture.dict(), {}, 0, 0.5, 0
        timers = nil -- as in a worker that is leaving
        dict:safe_add("dropped", 0)
        local function clock() return now end
        tracer = tracing.new({
            settings = {
                all_routes = true, trust = true, parent_based = true, per_million = 10000,
                errors = true, slow_ms = 1000, per_second = 1,
            },
            dict = dict, get = function(name) return vars[name] end, handover = fixture.handover(),
            may_have = function() return true end, append = function() end,
            later = function(_, f)
                if timers then
                    timers[#timers + 1] = f
                end
                return timers
            end,
            req = { set_header = function() end, clear_header = function() end },
            ids = generator(), random = function() return lot end,
            now = clock, clock = clock, started = clock, age = function() return age end,
        })
    end)

    local function reason(status, namespace)
        tracer.begin({ label = "a.test\n" .. (namespace or "shop") .. "/web\nweb\n80" })
        tracer.finish(status)
        local line = dict:rpop("items/1")
        return line and line:match("^.-\r.-\r(.-)\r") or "none"
    end

    it("samples its share, without a limit", function()
        lot = 0.0099
        assert.same({ "share", "share" }, { reason(200), reason(500) })
        lot = 0.0101
        assert.equal("none", reason(499))
    end)

    it("limits the others by namespace, reason and second", function()
        assert.same({ "error", "none", "error" }, { reason(500), reason(500), reason(500, "blog") })
        vars.http_traceparent = "00" .. IDS .. "01"
        assert.same({ "parent", "none" }, { reason(200), reason(200) })
        now = 1
        assert.equal("parent", reason(200))
        assert.equal(2, dict:get("dropped"))
    end)

    it("does not take a tunnel for slow", function()
        age = 5
        assert.same({ "none", "slow" }, { reason(101), reason(200) })
    end)

    --- The number of records in the oldest item.
    local function queued()
        return select(2, (dict:rpop("items/1") or ""):gsub("%z", ""))
    end

    local function sample(n)
        lot, timers = 0, timers or {}
        for _ = 1, n do
            tracer.begin({ label = ("a"):rep(1000) })
            tracer.finish(200)
        end
    end

    it("queues records together, when their time is up or there are many", function()
        sample(3)
        assert.same({ 0, 1 }, { queued(), #timers })
        timers[1]()
        assert.equal(3, queued())
        sample(17)
        assert.same({ 15, 0 }, { queued(), queued() })
        timers[2]()
        timers[3]()
        assert.equal(2, queued())
        assert.is_nil(dict:rpop("items/1"))
    end)

    it("sets a new timer for the batch after a queued one", function()
        sample(3)
        timers[1]()
        assert.equal(3, queued())
        sample(1)
        assert.equal(2, #timers)
    end)

    it("counts each record of a batch that is lost", function()
        dict.rpush = function() return nil, "no memory" end
        sample(3)
        timers[1]()
        assert.equal(3, dict:get("dropped"))
    end)

    it("counts what does not fit into the queue", function()
        dict.rpush = function() return nil, "no memory" end
        assert.same({ "none", 1 }, { reason(500), dict:get("dropped") })
    end)
end)

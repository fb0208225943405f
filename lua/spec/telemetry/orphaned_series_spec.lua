local filter_counters = require "headgate.telemetry.filter_counters"
local orphaned_series = require "headgate.telemetry.orphaned_series"
local support = require "spec.support.stores"

describe("the series of filters", function()
    local time, metrics, config, sweep

    local function now() return time end
    local function pass_minutes(minutes)
        for _ = 1, minutes do
            time = time + 60
            sweep()
        end
    end
    local function deploy(name)
        config:safe_set("body/" .. name, '{"policy":"' .. name .. '/login"}')
        config:safe_set("upstream/" .. name .. "/web/80", "hash")
    end
    local function remove(name)
        config:delete("body/" .. name)
        config:delete("upstream/" .. name .. "/web/80")
    end
    local function count(name)
        filter_counters.new(metrics, "logins_total", name .. "/login", "failed")()
        filter_counters.new(metrics, "source_port_errors_total", name .. "/web/80")()
        filter_counters.new(metrics, "overload_refusals_total", name .. "/web")()
        filter_counters.new(metrics, "quota_evictions_total", name)()
    end

    before_each(function()
        time, metrics, config = 1000, support.dict(now), support.dict(now)
        sweep = orphaned_series.new({ metrics = metrics, config = config, now = now, yield = function() end })
        deploy("shop")
        count("shop")
    end)

    it("do not grow with ever new names", function()
        local keys = {}
        for i = 1, 30 do
            deploy("preview" .. i)
            count("preview" .. i)
            remove("preview" .. i - 1)
            pass_minutes(1)
            keys[i] = #metrics:get_keys()
        end
        assert.equal(keys[10], keys[30])
        assert.is_true(metrics:get("series of headgate_proxy_logins_total") < 10)
    end)

    it("stay if their objects are created again, or while they count", function()
        remove("shop")
        pass_minutes(4)
        deploy("shop")
        pass_minutes(10)
        remove("shop")
        for _ = 1, 10 do
            count("shop")
            pass_minutes(1)
        end
        local values = {}
        for i, series in ipairs(filter_counters.all(metrics)) do
            values[i] = metrics:get(series.key)
        end
        assert.same({ 11, 11, 11, 11 }, values)
    end)

    it("need no search while their objects are unchanged", function()
        pass_minutes(1)
        config.get_keys = error
        assert.has_no.errors(sweep)
    end)
end)

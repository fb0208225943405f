local heap = require "headgate.init.heap"

describe("heap", function()
    local decoded_objects, gc_settings, trims, tuner

    before_each(function()
        decoded_objects = 0
        gc_settings = {}
        trims = 0
        tuner = heap.new({
            built = function() return decoded_objects end,
            trim = function() trims = trims + 1 end,
            collect = function(option, value)
                if option == "collect" then
                    return 0
                end
                gc_settings[option] = value
                gc_settings.calls = (gc_settings.calls or 0) + 1
            end,
        })
        tuner:start()
    end)

    it("lowers the pause while many objects are decoded, and raises it afterwards", function()
        assert.same({ setstepmul = 400, setpause = 160, calls = 2 }, gc_settings)
        decoded_objects = 600
        tuner:tick()
        assert.equal(108, gc_settings.setpause)
        decoded_objects = 1200
        tuner:tick()
        assert.equal(108, gc_settings.setpause)
        decoded_objects = 1300 -- 100 objects per second are below the threshold
        tuner:tick()
        assert.equal(160, gc_settings.setpause)
        tuner:tick()
        assert.equal(4, gc_settings.calls) -- two calls at the start, and one for each of the two changes of the pause
    end)

    it("trims the C heap every 30 seconds, also without requests", function()
        for _ = 1, 95 do
            tuner:tick()
        end
        assert.equal(3, trims)
    end)

    -- This script grows a heap while making garbage. It runs in a separate process, because other specs have already filled this process's
    -- heap.
    local GROWTH_SCRIPT = [[
        package.path = "./?.lua;" .. package.path
        local built = 0
        local tuner = require("headgate.init.heap").new({
            built = function() return built end, collect = collectgarbage,
        })
        tuner:start()
        local kept, base, peak = {}, collectgarbage("count"), 0
        for n = 1, 20000 do
            kept[n] = { n, {} }
            kept.garbage = { n, { n, n }, { n, n }, { n, n } } -- becomes garbage when the next round replaces it
            built = n
            if n % 1000 == 0 then
                tuner:tick()
                if n > 2000 then -- give the tuner two ticks to react
                    peak = math.max(peak, collectgarbage("count") - base)
                end
            end
        end
        collectgarbage()
        print(#kept, peak / (collectgarbage("count") - base))
    ]]

    it("keeps a growing heap close to the size of its live data", function()
        local name = os.tmpname()
        local file = assert(io.open(name, "w"))
        file:write(GROWTH_SCRIPT)
        file:close()
        local run = assert(io.popen("luajit " .. name))
        local kept, peak_ratio = run:read("*n", "*n")
        run:close()
        os.remove(name)
        assert.equal(20000, kept)
        -- With LuaJIT's default settings, the ratio is 1.5.
        assert.is_true(peak_ratio < 1.3, peak_ratio)
    end)
end)

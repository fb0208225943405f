local fixture = require "spec.support.fixture"
local in_flight = require "headgate.pdk.in_flight"
local rate = require "headgate.pdk.rate"
local shared_counters = require "headgate.shared.counters"
local stores = require "spec.support.stores"

describe("the rate limit", function()
    local dict
    before_each(function()
        dict = fixture.dict()
        dict.expire = function() end -- as if the wall clock had been set back
    end)

    local function admitted(bucket, now, requests)
        local n = 0
        for _ = 1, requests do
            n = n + (rate.take(dict, "client", bucket, now) and 1 or 0)
        end
        return n
    end

    it("admits one request and the burst at once, and then the rate", function()
        for _, per_second in ipairs({ 1, 3, 7, 300 }) do
            local bucket = rate.bucket(per_second, 1, 5 * per_second)
            dict:flush_all()
            assert.equal(5 * per_second + 1, admitted(bucket, 4e7, 2000))
            assert.equal(2 * per_second, admitted(bucket, 4e7 + 2, 2000))
        end
    end)

    it("does not save up idle time", function()
        local bucket = rate.bucket(60, 60, 2)
        assert.equal(3, admitted(bucket, 100, 10))
        assert.equal(3, admitted(bucket, 5000, 10))
    end)
end)

describe("the limit of requests in flight", function()
    it("counts over workers, and forgets only what a dead one held", function()
        local store = stores.new():open("requests", "shop")
        local place = 0
        local shared = { dict = fixture.dict(), home = fixture.dict(), now = os.time }
        shared.dict.expire = function() end
        local function worker(pid)
            local counters = assert(shared_counters.open(shared))
            counters:claim(pid, function() return true end)
            return in_flight.new({
                counters = counters, now = os.time,
                place = function() return place end,
            })
        end
        local function enter(w)
            place = place + 1
            return w:enter(store, "client", 2)
        end
        local a, b = worker(1), worker(2)
        assert.same({ true, true, false }, { enter(a), enter(b), enter(a) })
        a:leave() -- the refused request holds nothing
        assert.is_false(enter(a))
        a.counters:reap(1, function(pid) return pid == 1 end)
        assert.same({ true, false }, { enter(a), enter(a) })
        place = 1
        a:leave()
        place = 100
        assert.same({ true, false }, { enter(a), enter(a) })
    end)
end)

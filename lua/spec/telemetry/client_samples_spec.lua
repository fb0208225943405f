local ffi = require "ffi"

local client_samples = require "headgate.telemetry.client_samples"
local stores = require "spec.support.stores"

describe("client samples", function()
    local queue, variables, sampler, sums_by_route

    before_each(function()
        math.randomseed(1)
        queue = stores.dict(function() return 0 end)
        queue.capacity, queue.free_space = function() return 100 end, function() return 100 end
        variables, sums_by_route = { remote_addr = "192.0.2.1", request_uri = "/" }, {}
        sampler = client_samples.new({
            dict = queue, get = function(name) return variables[name] end, now = function() return 1000.5 end, random = math.random,
        })
    end)

    local function request(route, address, pod_seconds)
        local sums = sums_by_route[route] or { requests = 0, seconds = 0 }
        sums_by_route[route], sums.requests, sums.seconds = sums, sums.requests + 1, sums.seconds + pod_seconds
        variables.remote_addr = address
        sampler.observe(route, pod_seconds, sums.requests, sums.seconds)
    end

    local function end_second()
        sums_by_route = {}
        sampler.flush()
        local samples, record, item, at = {}, client_samples.Record(), queue:lpop(client_samples.QUEUE_KEY) or "", 1
        local function take(bytes)
            at = at + bytes
            return item:sub(at - bytes, at - 1)
        end
        while at <= #item do
            ffi.copy(record, take(ffi.sizeof(record)), ffi.sizeof(record))
            samples[#samples + 1] = {
                second = record.second, weight = 1 / record.probability, pod_seconds = record.pod_seconds,
                route = take(record.label_bytes), address = take(record.address_bytes), agent = take(record.agent_bytes),
                path = take(record.path_bytes),
            }
        end
        return samples
    end

    --- @treturn function function(route or address) returns its estimated requests and seconds, and its number of samples
    local function run_for_a_minute(send_one_second)
        local sums = {}
        for _ = 1, 60 do
            send_one_second()
            for _, sample in ipairs(end_second()) do
                for _, name in ipairs({ sample.route, sample.address, "all" }) do
                    local sum = sums[name] or { 0, 0, 0 }
                    sums[name] = { sum[1] + sample.weight, sum[2] + sample.weight * sample.pod_seconds, sum[3] + 1 }
                end
            end
        end
        return function(name) return unpack(sums[name]) end
    end

    it("have the route, the address, the user agent and the path", function()
        variables.http_user_agent, variables.request_uri = "git/2", "/a/b"
        request("shop", "192.0.2.7", 0.25)
        assert.same({
            { second = 1000, weight = 1, pod_seconds = 0.25, route = "shop", address = "192.0.2.7", agent = "git/2", path = "/a/b" },
        }, end_second())
        assert.same({}, end_second())
    end)

    it("leave out what can hold credentials, and cut long texts", function()
        local long = "/" .. ("x"):rep(5000)
        variables.http_user_agent = long
        for uri, want in pairs({ ["/a?b;c"] = "/a", ["/a;b?c"] = "/a", ["/a#b?c"] = "/a", [long .. "?b"] = long:sub(1, 128) }) do
            variables.request_uri = uri
            request("shop", "192.0.2.7", 0)
            local sample = end_second()[1]
            assert.same({ want, 256 }, { sample.path, #sample.agent })
        end
        variables.headgate_log = "0"
        request("shop", "192.0.2.7", 0)
        assert.equal("", end_second()[1].path)
    end)

    it("are few on a busy route, and complete on a quiet one beside it", function()
        local sums_of = run_for_a_minute(function()
            for i = 1, 5000 do
                request("busy", i % 20 == 0 and "eager" or "others", 0.01)
            end
            request("quiet", "visitor", 0.01)
        end)
        local requests, _, samples = sums_of("busy")
        assert.near(300000, requests, 30000)
        assert.near(0.05, sums_of("eager") / requests, 0.02)
        assert.is_true(samples < 60 * 60, samples)
        assert.equal(60, (sums_of("quiet")))
    end)

    it("find a client whose few requests take 5 % of the time", function()
        local sums_of = run_for_a_minute(function()
            for i = 1, 5000 do
                request("busy", i == 4000 and "slow" or "others", i == 4000 and 2.6 or 0.01)
            end
        end)
        assert.near(0.05, select(2, sums_of("slow")) / select(2, sums_of("busy")), 0.02)
    end)

    it("stay few with thousands of routes, and still find the client of the busy one", function()
        local sums_of = run_for_a_minute(function()
            for i = 1, 5000 do
                request("route " .. i, "others", 0.01)
                request("busy", i % 20 == 0 and "eager" or "others", 0.01)
            end
        end)
        local _, _, samples = sums_of("all")
        assert.is_true(samples < 60 * 300, samples)
        assert.near(0.05, sums_of("eager") / sums_of("busy"), 0.025)
    end)

    it("are dropped while the daemon leaves the queue half full", function()
        queue.free_space = function() return 50 end
        request("shop", "192.0.2.7", 0)
        assert.same({}, end_second())
        queue.free_space = function() return 51 end
        assert.same({}, end_second())
    end)
end)

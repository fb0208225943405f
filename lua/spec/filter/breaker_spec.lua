local new_fake_pdk = require "spec.support.clocked"
local handler = require "headgate.filter.breaker.handler"

describe("breaker", function()
    local pdk, hooks, conf
    before_each(function()
        pdk = new_fake_pdk()
        hooks = handler.new(pdk)
        conf = { policy = "a/b", percent = 50, windowMs = 10000, minRequests = 4, pauseMs = 30000 }
        hooks.build(conf)
    end)

    -- The breaker rejects a request by setting r.backend to an upstream that does not exist. Otherwise r.backend stays nil.
    local function start_request(backend)
        local r = { route = { backend = backend or "web" } }
        function r.real_status(_, status) return status end
        hooks.choose(conf, r)
        local is_rejected = r.backend ~= nil
        r.forwarded = not is_rejected
        return r
    end

    --- A nil status means that no endpoint was contacted, as for a cache hit. The result "wait N" is a rejection with Retry-After: N.
    local function finish_request(r, status)
        local backend_responds = r.forwarded and status
        if backend_responds then
            -- Pretend that nginx has retried after a 502. The breaker must only count the status of the last attempt.
            pdk.var.upstream_status = "502, " .. status
            _G.ngx.status = status
        else
            pdk.var.upstream_status = nil
            _G.ngx.status = 503
        end
        _G.ngx.header = {}
        hooks.header(conf, r)
        hooks.log(conf, r)
        if backend_responds then
            return status
        elseif _G.ngx.header["Retry-After"] then
            return "wait " .. r.breaker_retry_after
        end
        return nil
    end

    local function send_requests(...)
        local results = {}
        for i, status in ipairs({ ... }) do
            results[i] = finish_request(start_request(), status)
        end
        return results
    end

    it("opens for one backend once minRequests and the failure percentage are reached", function()
        -- Only 5xx counts as a failure. With the 504, three of six requests have failed, which is 50%.
        assert.same({ 500, 404, 200, 200, 502, 504, "wait 30" },
            send_requests(500, 404, 200, 200, 502, 504, 200))
        assert.equal(200, finish_request(start_request("other"), 200)) -- another backend has its own breaker
        assert.same({ breaker_opened_total = 1, breaker_refusals_total = 1 }, pdk.counts)
    end)

    it("counts a client that gives up only if the endpoint hangs", function()
        local hangs = false
        pdk.builtin.hang_detector = { is_hung = function() return hangs end }
        local function abort_requests()
            for _ = 1, conf.minRequests do
                _G.ngx.status = 499 -- nginx's status for a client that has closed the connection
                hooks.log(conf, start_request())
            end
        end
        abort_requests()
        assert.same({ 200 }, send_requests(200)) -- the aborted requests were no failures, so the breaker is still closed
        hangs = true
        abort_requests()
        assert.same({ "wait 30" }, send_requests(200))
    end)

    it("forgets failures that are older than the window", function()
        send_requests(500, 500, 500)
        -- Failures are counted in buckets of 2 s, so they leave the window of 10 s after 12 s at the latest.
        pdk.time = pdk.time + 12
        assert.same({ 500, 500, 500 }, send_requests(500, 500, 500)) -- three requests are fewer than minRequests
        pdk.time = pdk.time + 10 -- these three failures are still within the window
        assert.same({ 500, "wait 30" }, send_requests(500, 200)) -- the fourth failure opens the breaker
    end)

    it("obeys a pause that is shortened while it is open", function()
        send_requests(500, 500, 500, 500)
        conf.pauseMs = 5000
        hooks.build(conf)
        assert.same({ "wait 5" }, send_requests(200))
        pdk.time = pdk.time + 5
        assert.same({ 200, 200 }, send_requests(200, 200))
    end)

    it("lets one trial decide after each pause", function()
        send_requests(500, 500, 500, 500)
        pdk.time = pdk.time + 30
        local trial = start_request()
        assert.same({ "wait 1" }, send_requests(200)) -- during the trial, other requests get the shortest Retry-After
        assert.equal(500, finish_request(trial, 500))
        assert.same({ "wait 30" }, send_requests(200)) -- the failed trial has started a new pause
        pdk.time = pdk.time + 30
        finish_request(start_request(), nil) -- a trial that never reaches the backend decides nothing
        -- The next trial succeeds and closes the breaker. A single failure does not open it again.
        assert.same({ 200, 500, 200 }, send_requests(200, 500, 200))
    end)
end)

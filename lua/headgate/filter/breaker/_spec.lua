local clocked = require "spec.support.clocked"
local handler = require "headgate.filter.breaker.handler"

describe("breaker", function()
    local pdk, hooks, conf
    before_each(function()
        pdk = clocked()
        hooks = handler.new(pdk)
        conf = { policy = "a/b", percent = 50, windowMs = 10000, minRequests = 4, pauseMs = 30000 }
        hooks.build(conf)
    end)

    local function begin(backend)
        local r = { route = { backend = backend or "web" } }
        function r.real_status(_, status) return status end
        hooks.choose(conf, r)
        r.forwarded = r.backend == nil
        return r
    end

    --- @tparam number|nil status nil: no peer was asked, as for a hit of the cache
    -- @treturn number|string|nil the status, or "wait N"
    local function finish(r, status)
        pdk.var.upstream_status = r.forwarded and status and "502, " .. status or nil
        _G.ngx.status, _G.ngx.header = r.forwarded and status or 503, {}
        hooks.header(conf, r)
        hooks.log(conf, r)
        return r.forwarded and status or _G.ngx.header["Retry-After"] and "wait " .. r.breaker_wait
    end

    local function ask(...)
        local seen = {}
        for i, status in ipairs({ ... }) do
            seen[i] = finish(begin(), status)
        end
        return seen
    end

    it("opens at the share of failures, once there are enough requests, for one backend", function()
        assert.same({ 500, 404, 200, 200, 502, 504, "wait 30" },
            ask(500, 404, 200, 200, 502, 504, 200))
        assert.equal(200, finish(begin("other"), 200))
        assert.same({ breaker_opened_total = 1, breaker_refusals_total = 1 }, pdk.counts)
    end)

    it("counts a client that gives up only if the endpoint hangs", function()
        local hangs = false
        pdk.builtin.hang_detector = { is_hung = function() return hangs end }
        local function give_up()
            for _ = 1, 4 do
                _G.ngx.status = 499
                hooks.log(conf, begin())
            end
        end
        give_up()
        assert.same({ 200 }, ask(200))
        hangs = true
        give_up()
        assert.same({ "wait 30" }, ask(200))
    end)

    it("forgets what is older than the window", function()
        ask(500, 500, 500)
        pdk.time = pdk.time + 12
        assert.same({ 500, 500, 500 }, ask(500, 500, 500))
        pdk.time = pdk.time + 10
        assert.same({ 500, "wait 30" }, ask(500, 200))
    end)

    it("obeys a pause that is shortened while it is open", function()
        ask(500, 500, 500, 500)
        conf.pauseMs = 5000
        hooks.build(conf)
        assert.same({ "wait 5" }, ask(200))
        pdk.time = pdk.time + 5
        assert.same({ 200, 200 }, ask(200, 200))
    end)

    it("lets one trial decide after each pause", function()
        ask(500, 500, 500, 500)
        pdk.time = pdk.time + 30
        local trial = begin()
        assert.same({ "wait 1" }, ask(200))
        assert.equal(500, finish(trial, 500))
        assert.same({ "wait 30" }, ask(200))
        pdk.time = pdk.time + 30
        finish(begin(), nil)
        assert.same({ 200, 500, 200 }, ask(200, 500, 200))
    end)
end)

local new_fake_pdk = require "spec.support.clocked"
local end_of_period = require("headgate.filter.limits.quota").end_of
local fixture = require "spec.support.fixture"
local handler = require "headgate.filter.limits.handler"
local in_flight = require "headgate.pdk.in_flight"
local quota_files = require "headgate.shared.quota_files"

describe("limits", function()
    -- pdk.time starts at a full hour.
    local pdk, folder
    before_each(function()
        pdk, folder = new_fake_pdk(), os.tmpname()
        os.remove(folder) -- tmpname creates a file, but the test needs only an unused path
        pdk.builtin.quota_files = quota_files.new(folder)
    end)
    after_each(function() os.execute("rm -rf " .. folder) end)

    local function passed(remaining, reset_seconds)
        return { status = 200, remaining = tostring(remaining), reset = tostring(reset_seconds) }
    end
    local function rejected(wait_seconds)
        return { status = 429, remaining = "0", reset = tostring(wait_seconds), retry_after = tostring(wait_seconds) }
    end

    local function optional_string(value)
        return value and tostring(value) or nil
    end

    local function new_route(...)
        local hooks, conf = handler.new(pdk), { list = { ... } }
        for i, limit in ipairs(conf.list) do
            limit.policy = "shop/p"
            limit.counters = tostring(i) -- an ID that keeps the counters of different limits apart
            limit.by = limit.by or "address"
            limit.ipv6Prefix = limit.ipv6Prefix or 64
        end
        hooks.build(conf, {})
        return function(address, claims)
            local status = 200
            local retry_after
            pdk.var.binary_remote_addr = address or "abcd" -- any four bytes are an IPv4 address
            _G.ngx.header = {}
            local request = {
                get = pdk.get,
                claims_of = function() return claims end,
                exempt = function(_, limit) return limit.except end,
                answer = function(_, code, _, seconds)
                    status, retry_after = code, seconds
                    return true
                end,
            }
            local has_responded = hooks.limit(conf, request)
            if not has_responded then
                hooks.access(conf, request)
            end
            hooks.header(conf, request)
            return {
                status = status,
                remaining = optional_string(_G.ngx.header["RateLimit-Remaining"]),
                reset = optional_string(_G.ngx.header["RateLimit-Reset"]),
                retry_after = optional_string(retry_after),
            }
        end
    end

    it("allows a burst of one minute's requests, and then refills evenly", function()
        local send = new_route({ requests = 3, per = "minute" })
        -- One request is refilled every 20 s. So each request adds 20 s to the time until the limit is full again, and a rejected
        -- client must wait 20 s.
        assert.same({ passed(2, 20), passed(1, 40), passed(0, 60), rejected(20) },
            { send(), send(), send(), send() })
        pdk.time = pdk.time + 20
        assert.same({ passed(0, 60), rejected(20) }, { send(), send() })
        assert.equal(2, pdk.counts.limited_total)
    end)

    describe("on concurrent requests", function()
        local hooks, current_request

        before_each(function()
            local counters = fixture.counters()
            function pdk.in_flight(name)
                return in_flight.new({ counters = counters, now = pdk.now, name = name, place = function() return current_request end })
            end
            hooks = handler.new(pdk)
        end)

        local function build(...)
            local conf = { list = { ... } }
            for i, limit in ipairs(conf.list) do
                limit.policy, limit.counters, limit.ipv6Prefix = "shop/p", tostring(i), 64
            end
            hooks.build(conf, {})
            return conf
        end

        --- Return the failure reason, or "passed". The second result ends the request.
        local function begin(conf, user)
            local outcome = "passed"
            local r = {
                get = function() return "abcd" end, claims_of = function() return { sub = user } end, exempt = function() end,
                answer = function(_, _, reason)
                    outcome = reason
                    return true
                end,
            }
            local function finish()
                current_request = r
                hooks.log(conf, r)
            end
            current_request = r
            if hooks.limit(conf, r) or hooks.access(conf, r) then
                finish()
            end
            return outcome, finish
        end

        it("count a request in each limit until it ends", function()
            local conf = build({ concurrent = 1, by = "sub" }, { concurrent = 2, by = "address" })
            for _ = 1, 2 do
                local _, finish_ann = begin(conf, "ann")
                assert.equal("connection-limited", (begin(conf, "ann")))
                local outcome, finish_bob = begin(conf, "bob")
                assert.same({ "passed", "connection-limited" }, { outcome, (begin(conf, "joe")) })
                finish_ann()
                finish_bob()
            end
        end)

        it("share their counts among routes, and use up no quota when they reject", function()
            local function new_conf()
                return build({ concurrent = 1, by = "sub" }, { requests = 2, per = "day", by = "sub" })
            end
            local first_route, second_route = new_conf(), new_conf()
            local _, finish = begin(first_route, "ann")
            assert.equal("connection-limited", (begin(second_route, "ann")))
            finish()
            local outcome, finish_second = begin(second_route, "ann")
            finish_second()
            assert.same({ "passed", "rate-limited", "rate-limited" }, { outcome, (begin(first_route, "ann")), (begin(first_route, "ann")) })
        end)
    end)

    it("resets a quota at the end of the calendar period", function()
        local send = new_route({ requests = 1, per = "hour" })
        assert.same({ passed(0, 3600), rejected(3600) }, { send(), send() })
        pdk.time = pdk.time + 3600
        assert.same(passed(0, 3600), send())
        -- These are Unix times in 2028, which is a leap year.
        local january_1, february_1, march_1 = 1830297600, 1832976000, 1835481600
        assert.equal(march_1, end_of_period("month", february_1))
        assert.equal(january_1, end_of_period("month", january_1 - 1))
    end)

    it("counts a refused request in none of the limits, and names the tightest", function()
        -- The hourly limit is the tightest, so the headers report it. It rejects three of the first four requests. If those three
        -- counted, they would use up the daily limit, and the request an hour later would fail. The client is exempt from the monthly
        -- limit, so that limit must not reject this request either.
        local send = new_route({ requests = 3, per = "day" }, { requests = 1, per = "hour" },
            { requests = 2, per = "second" }, { requests = 1, per = "month", except = true })
        assert.same({ passed(0, 3600), rejected(3600), rejected(3600), rejected(3600) },
            { send(), send(), send(), send() })
        pdk.time = pdk.time + 3600
        assert.same(passed(0, 3600), send())
    end)

    it("counts IPv6 by prefix, and an IPv4-mapped address as IPv4", function()
        local send = new_route({ requests = 1, per = "minute", ipv6Prefix = 60 })
        -- The addresses are 16 raw bytes. A /60 covers seven bytes and the high half of the eighth. So the addresses whose eighth bytes are
        -- 0x10 and 0x1f share a prefix, and the address with 0x20 has another one.
        assert.equal(200, send("1234567\x10" .. "abcdefgh").status)
        assert.equal(429, send("1234567\x1f" .. "ABCDEFGH").status)
        assert.equal(200, send("1234567\x20" .. "abcdefgh").status)

        local mapped_prefix = ("\0"):rep(10) .. "\255\255" -- ::ffff:0:0/96
        assert.equal(200, send(mapped_prefix .. "abcd").status)
        assert.equal(200, send(mapped_prefix .. "abce").status)
        assert.equal(429, send("abcd").status) -- already counted in its mapped form
    end)

    it("counts by a claim, else by issuer and subject, else by address", function()
        local send = new_route({ requests = 1, per = "day", by = "org" })
        -- Two subjects of the same org share a counter.
        assert.equal(200, send(nil, { sub = "a", org = "x" }).status)
        assert.equal(429, send(nil, { sub = "b", org = "x" }).status)
        -- Without an org, each pair of issuer and subject has a counter.
        assert.equal(200, send(nil, { sub = "x", iss = "1" }).status)
        assert.equal(200, send(nil, { sub = "x", iss = "2" }).status)
        assert.equal(429, send(nil, { sub = "x", iss = "1" }).status)
        -- A client with missing or empty claims is counted by its IP address.
        assert.equal(200, send().status)
        assert.equal(429, send(nil, {}).status)
    end)

    it("does not limit a client whose claims do not match the condition", function()
        local send = new_route({ requests = 1, per = "day", claims = { { "plan", "free" } } })
        local not_limited = { status = 200 } -- without any rate-limit header
        assert.same({ not_limited, not_limited }, { send(), send(nil, { plan = "pro" }) })
        local first_free = send(nil, { plan = "free" })
        assert.equal(200, first_free.status)
        assert.equal("0", first_free.remaining)
        assert.equal(429, send(nil, { plan = "free" }).status)
    end)

    it("enforces a quota in memory while its file cannot be used", function()
        pdk.builtin.quota_files = quota_files.new(folder .. "/a/b") -- the parent folders do not exist
        local send = new_route({ requests = 2, per = "hour" })
        assert.same({ passed(1, 3600), passed(0, 3600), rejected(3600) }, { send(), send(), send() })
        assert.equal(3, pdk.counts.quota_errors_total)
        assert.matches("/a/b/shop.addresses: No such file", pdk.logged)
    end)
end)

local new_fake_pdk = require "spec.support.clocked"
local end_of = require("headgate.filter.limits.quota").end_of
local handler = require "headgate.filter.limits.handler"
local quota_files = require "headgate.shared.quota_files"

-- A limit per second or minute is a rate, which is counted in memory and refills continuously. A limit per hour, day or month is a quota,
-- which is counted in a file. Claims are the attributes of an authenticated client, such as the subject (sub) and issuer (iss) of a JWT.
describe("limits", function()
    -- `pdk` fakes the proxy's services for filters. Tests advance its clock, pdk.time, which starts at a full hour.
    local pdk, folder
    before_each(function()
        pdk, folder = new_fake_pdk(), os.tmpname()
        os.remove(folder) -- tmpname creates a file, but the test needs only an unused path
        pdk.builtin.quota_files = quota_files.new(folder)
    end)
    after_each(function() os.execute("rm -rf " .. folder) end)

    --- Build a route with the given limits.
    -- @treturn function send(binary client IP, claims), which returns "STATUS REMAINING RESET RETRY-AFTER". The last three are the
    -- values of RateLimit-Remaining, RateLimit-Reset and Retry-After, or "-" if a header is missing. For example, "200 2 20 -" means
    -- that the request passed, that two more are allowed, and that the limit resets in 20 s.
    local function new_route(...)
        local hooks, conf = handler.new(pdk), { list = { ... } }
        for i, limit in ipairs(conf.list) do
            limit.policy = "shop/p"
            limit.counters = tostring(i) -- an ID that keeps the counters of different limits apart
            limit.by = limit.by or "address" -- who gets a separate count: each client IP, or each value of the named claim
            limit.ipv6Prefix = limit.ipv6Prefix or 64
        end
        hooks.build(conf, {})
        return function(address, claims)
            local status, retry_after = 200, "-"
            pdk.var.binary_remote_addr = address or "abcd" -- any four bytes are an IPv4 address
            _G.ngx.header = {}
            -- The fake request is exempt from each limit that has `except`. The filter calls `answer` to reject it.
            local r = {
                get = pdk.get, claims_of = function() return claims end,
                exempt = function(_, limit) return limit.except end,
                answer = function(_, code, _, seconds)
                    status, retry_after = code, seconds
                    return true
                end,
            }
            -- The hook `limit` enforces the limits by client IP, and the hook `access` enforces the limits that need claims.
            local rejected = hooks.limit(conf, r)
            if not rejected then
                hooks.access(conf, r)
            end
            hooks.header(conf, r)
            return table.concat({ status, _G.ngx.header["RateLimit-Remaining"] or "-",
                _G.ngx.header["RateLimit-Reset"] or "-", retry_after }, " ")
        end
    end

    it("allows a burst of one minute's requests, and then refills evenly", function()
        local send = new_route({ requests = 3, per = "minute" })
        assert.same({ "200 2 20 -", "200 1 40 -", "200 0 60 -", "429 0 20 20" },
            { send(), send(), send(), send() })
        pdk.time = pdk.time + 20
        assert.same({ "200 0 60 -", "429 0 20 20" }, { send(), send() })
        assert.equal(2, pdk.counts.limited_total)
    end)

    it("resets a quota at the end of the calendar period", function()
        local send = new_route({ requests = 1, per = "hour" })
        assert.same({ "200 0 3600 -", "429 0 3600 3600" }, { send(), send() })
        pdk.time = pdk.time + 3600
        assert.equal("200 0 3600 -", send())
        -- These are Unix times in 2028, which is a leap year.
        local january_1, february_1, march_1 = 1830297600, 1832976000, 1835481600
        assert.equal(march_1, end_of("month", february_1))
        assert.equal(january_1, end_of("month", january_1 - 1))
    end)

    it("counts a refused request in none of the limits, and names the tightest", function()
        -- The hourly limit rejects three requests. If they counted, the daily limit would still reject the request an hour later.
        local send = new_route({ requests = 3, per = "day" }, { requests = 1, per = "hour" },
            { requests = 2, per = "second" }, { requests = 1, per = "month", except = true })
        assert.same({ "200 0 3600 -", "429 0 3600 3600", "429 0 3600 3600", "429 0 3600 3600" },
            { send(), send(), send(), send() })
        pdk.time = pdk.time + 3600
        assert.equal("200 0 3600 -", send())
    end)

    it("counts IPv6 by prefix, and an IPv4-mapped address as IPv4", function()
        local send = new_route({ requests = 1, per = "minute", ipv6Prefix = 60 })
        -- The addresses are raw bytes. A /60 covers seven bytes and the high half of the eighth, so only the first two share a prefix.
        assert.matches("^200", send("1234567\x10" .. "abcdefgh"))
        assert.matches("^429", send("1234567\x1f" .. "ABCDEFGH"))
        assert.matches("^200", send("1234567\x20" .. "abcdefgh"))

        local mapped_prefix = ("\0"):rep(10) .. "\255\255" -- ::ffff:0:0/96
        assert.matches("^200", send(mapped_prefix .. "abcd"))
        assert.matches("^200", send(mapped_prefix .. "abce"))
        assert.matches("^429", send("abcd")) -- already counted in its mapped form
    end)

    it("counts by a claim, else by issuer and subject, else by address", function()
        local send = new_route({ requests = 1, per = "day", by = "org" })
        -- Two subjects of the same org share a counter.
        assert.matches("^200", send(nil, { sub = "a", org = "x" }))
        assert.matches("^429", send(nil, { sub = "b", org = "x" }))
        -- Without an org, each pair of issuer and subject has a counter.
        assert.matches("^200", send(nil, { sub = "x", iss = "1" }))
        assert.matches("^200", send(nil, { sub = "x", iss = "2" }))
        assert.matches("^429", send(nil, { sub = "x", iss = "1" }))
        -- With missing or empty claims, the client IP has a counter.
        assert.matches("^200", send())
        assert.matches("^429", send(nil, {}))
    end)

    it("does not limit a client whose claims do not match the condition", function()
        local send = new_route({ requests = 1, per = "day", claims = { { "plan", "free" } } })
        assert.same({ "200 - - -", "200 - - -" }, { send(), send(nil, { plan = "pro" }) })
        assert.matches("^200 0", send(nil, { plan = "free" }))
        assert.matches("^429", send(nil, { plan = "free" }))
    end)

    it("enforces a quota in memory while its file cannot be used", function()
        pdk.builtin.quota_files = quota_files.new(folder .. "/a/b") -- the parent folders do not exist
        local send = new_route({ requests = 2, per = "hour" })
        assert.same({ "200 1 3600 -", "200 0 3600 -", "429 0 3600 3600" }, { send(), send(), send() })
        assert.equal(3, pdk.counts.quota_errors_total)
        assert.matches("/a/b/shop.addresses: No such file", pdk.logged)
    end)
end)

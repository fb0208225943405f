local new_fake_pdk = require "spec.support.clocked"
local end_of = require("headgate.filter.limits.quota").end_of
local handler = require "headgate.filter.limits.handler"
local quota_files = require "headgate.shared.quota_files"

describe("limits", function()
    -- `pdk` fakes the proxy's services for filters. Tests advance its clock, pdk.time, which starts at a full hour.
    local pdk, folder
    before_each(function()
        pdk, folder = new_fake_pdk(), os.tmpname()
        os.remove(folder)
        pdk.builtin.quota_files = quota_files.new(folder)
    end)
    after_each(function() os.execute("rm -rf " .. folder) end)

    --- Build a route with the given limits.
    -- @treturn function send(binary client IP, claims), which returns "STATUS REMAINING RESET RETRY-AFTER". The last three are the
    -- values of RateLimit-Remaining, RateLimit-Reset and Retry-After, or "-" if a header is missing.
    local function new_route(...)
        local hooks, conf = handler.new(pdk), { list = { ... } }
        for i, limit in ipairs(conf.list) do
            limit.policy, limit.counters = "shop/p", tostring(i)
            limit.by, limit.ipv6Prefix = limit.by or "address", limit.ipv6Prefix or 64
        end
        hooks.build(conf, {})
        return function(address, claims)
            local status, wait = 200, "-"
            pdk.var.binary_remote_addr, _G.ngx.header = address or "abcd", {}
            local r = {
                get = pdk.get, claims_of = function() return claims end,
                exempt = function(_, limit) return limit.except end,
                answer = function(_, code, _, seconds)
                    status, wait = code, seconds
                    return true
                end,
            }
            local _ = hooks.limit(conf, r) or hooks.access(conf, r)
            hooks.header(conf, r)
            return table.concat({ status, _G.ngx.header["RateLimit-Remaining"] or "-",
                _G.ngx.header["RateLimit-Reset"] or "-", wait }, " ")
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
        -- 2028-02-01 and 2028-03-01; 2027-12-31 23:59:59 and the next second.
        assert.equal(1835481600, end_of("month", 1832976000))
        assert.equal(1830297600, end_of("month", 1830297599))
    end)

    it("counts a refused request in none of the limits, and names the tightest", function()
        local send = new_route({ requests = 3, per = "day" }, { requests = 1, per = "hour" },
            { requests = 2, per = "second" }, { requests = 1, per = "month", except = true })
        assert.same({ "200 0 3600 -", "429 0 3600 3600", "429 0 3600 3600", "429 0 3600 3600" },
            { send(), send(), send(), send() })
        pdk.time = pdk.time + 3600
        assert.equal("200 0 3600 -", send())
    end)

    it("counts IPv6 by prefix, and an IPv4-mapped address as IPv4", function()
        local send, mapped = new_route({ requests = 1, per = "minute", ipv6Prefix = 60 }),
            ("\0"):rep(10) .. "\255\255"
        local statuses = {}
        -- The addresses are raw bytes. The first two share a /60, and the last is the plain form of the fourth.
        for i, address in ipairs({ "1234567\16abcdefgh", "1234567\31ABCDEFGH", "1234567\32abcdefgh",
            mapped .. "abcd", mapped .. "abce", "abcd" }) do
            statuses[i] = send(address):sub(1, 3)
        end
        assert.same({ "200", "429", "200", "200", "200", "429" }, statuses)
    end)

    it("counts by a claim, else by issuer and subject, else by address", function()
        local send = new_route({ requests = 1, per = "day", by = "org" })
        local statuses = {}
        for i, claims in ipairs({ { sub = "a", org = "x" }, { sub = "b", org = "x" },
            { sub = "x", iss = "1" }, { sub = "x", iss = "2" }, { sub = "x", iss = "1" },
            false, {} }) do
            statuses[i] = send(nil, claims or nil):sub(1, 3)
        end
        assert.same({ "200", "429", "200", "200", "429", "200", "429" }, statuses)
    end)

    it("does not limit a client whose claims do not match the condition", function()
        local send = new_route({ requests = 1, per = "day", claims = { { "plan", "free" } } })
        assert.same({ "200 - - -", "200 - - -" }, { send(), send(nil, { plan = "pro" }) })
        assert.matches("^200 0", send(nil, { plan = "free" }))
        assert.matches("^429", send(nil, { plan = "free" }))
    end)

    it("enforces a quota in memory while its file cannot be used", function()
        pdk.builtin.quota_files = quota_files.new(folder .. "/a/b")
        local send = new_route({ requests = 2, per = "hour" })
        assert.same({ "200 1 3600 -", "200 0 3600 -", "429 0 3600 3600" }, { send(), send(), send() })
        assert.equal(3, pdk.counts.quota_errors_total)
        assert.matches("/a/b/shop.addresses: No such file", pdk.logged)
    end)
end)

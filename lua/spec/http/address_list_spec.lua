local clients = require "headgate.http.address_list"
local router = require "headgate.route.router"

--- The bytes of $binary_remote_addr.
local function address(digits)
    return (digits:gsub("%x%x", function(d) return string.char(tonumber(d, 16)) end))
end

local MAPPED = ("00"):rep(10) .. "ffff"

describe("clients", function()
    local list = clients.build({
        -- 10.0.0.0/8, 192.0.2.7 and 255.0.0.0/8; ::/128 and 2001:db8::/32
        ipv4 = { 167772160, 184549376, 3221225991, 3221225992, 4278190080, 4294967296 },
        ipv6 = { "", "00000000000000000000000000000001", "20010db8", "20010db9" },
    })

    local function is_in(digits)
        return clients.admits(list, address(digits))
    end

    it("lets in what is within a range, at both of its ends", function()
        for _, one in ipairs({ "0a000000", "0affffff", "c0000207", "ff000000", "ffffffff" }) do
            assert.is_true(is_in(one), one)
            assert.is_true(is_in(MAPPED .. one), one)
        end
        for _, one in ipairs({
            "00000000", "09ffffff", "0b000000", "c0000206", "c0000208", "feffffff",
        }) do
            assert.is_false(is_in(one), one)
            assert.is_false(is_in(MAPPED .. one), one)
        end
    end)

    it("knows IPv6", function()
        assert.is_true(is_in(("00"):rep(16)))
        assert.is_false(is_in(("00"):rep(15) .. "01"))
        assert.is_true(is_in("20010db8" .. ("00"):rep(12)))
        assert.is_true(is_in("20010db8" .. ("ff"):rep(12)))
        assert.is_false(is_in("20010db9" .. ("00"):rep(12)))
        assert.is_false(is_in("20010db7" .. ("ff"):rep(12)))
        assert.is_false(is_in(("ff"):rep(16)))
    end)

    it("lets in nobody whose address it cannot read, and nobody by an empty list", function()
        for _, odd in ipairs({ "", "unix:", "10.0.0.1", ("\0"):rep(15), ("\10"):rep(17) }) do
            assert.is_false(clients.admits(list, odd), odd)
        end
        assert.is_false(clients.admits(list, nil) or false)
        local empty = clients.build({ ipv4 = {}, ipv6 = {} })
        assert.is_false(clients.admits(empty, address("0a000000")))
        assert.is_false(clients.admits(empty, address(("00"):rep(16))))
    end)

    it("finds the place in a list of thousands", function()
        local bounds = {}
        for i = 1, 20000 do
            bounds[i] = i * 256
        end
        local long = clients.build({ ipv4 = bounds, ipv6 = {} })
        for i = 1, 19999 do
            local a = i * 256 + 7
            local bytes = string.char(0, math.floor(a / 65536), math.floor(a / 256) % 256, a % 256)
            assert.equal(i % 2 == 1, clients.admits(long, bytes))
        end
    end)
end)

describe("a route for certain clients", function()
    local function pushed()
        return {
            name = "h", prefix = { [""] = 1 }, lengths = { 0 },
            routes = { {
                unavailable = true, source = { "Ingress", "ns", "i", "s", "80" },
                guarded = { clients = "clients-1", backends = { "u" }, maxBody = 5 },
            } },
        }
    end

    it("is unavailable to all others", function()
        local host = router.build_host(pushed())
        assert.equal("guarded", host[1].unavailable)
        assert.equal("clients-1", host[1].clients)
        assert.equal("u", host[1].backend)
        assert.equal(5, host[1].maxBody)
    end)

    it("is so for explain", function()
        local host = router.build_whole_host(pushed())
        assert.equal("guarded", host[1].unavailable)
        assert.equal("clients-1", host[1].clients)
        assert.equal("u", host[1].backend)
        assert.equal("i", host[1].source[3])
    end)
end)

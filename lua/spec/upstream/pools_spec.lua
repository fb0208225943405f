local pools = require "headgate.upstream.policy.pools"

describe("pools for pushed TLS", function()
    local UNKEPT = "headgate_https_unkept"
    local now, kept

    local function runtime(address)
        return { id = address, ready = { { address = address } }, draining = {} }
    end

    local function fill(pod)
        local leases, names = {}, { [UNKEPT] = true }
        for i = 1, 32 do
            leases[i] = kept:take("owner " .. i, pod)
            assert.is_nil(names[leases[i].name])
            names[leases[i].name] = true
        end
        return leases
    end

    before_each(function()
        now = 0
        kept = pools.new(function() return now end)
    end)

    it("gives an address one owner in each pool", function()
        local leases = fill(runtime("a"))
        assert.equal(UNKEPT, kept:take("late", runtime("a")).name)
        assert.equal(leases[7].name, kept:take("owner 7", runtime("a")).name)
        local other = kept:take("late", runtime("b"))
        assert.not_equal(UNKEPT, other.name)
        assert.is_false(pools.claim(other, "a"))
    end)

    it("passes it on only after the last connection has timed out", function()
        local pod = runtime("a")
        local leases = fill(pod)
        local function at(time)
            now = time
            return kept:take("late", pod).name
        end
        assert.equal(UNKEPT, at(1000))
        assert.equal(UNKEPT, at(2000))
        kept:release(leases[3])
        assert.equal(UNKEPT, at(2060))
        assert.equal(UNKEPT, at(2080))
        assert.equal(leases[3].name, at(2100))
    end)
end)

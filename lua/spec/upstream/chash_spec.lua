local bit = require "bit"
local chash = require "headgate.upstream.chash"
local crowd = require "spec.support.crowd"
local ejections = require "headgate.upstream.ejections"
local ffi = require "ffi"
local work = require "spec.support.work"
local new_balancer = require("headgate.upstream.algorithm.chash").new

local KEYS = {}
for i = 1, 3000 do
    KEYS[i] = "user-" .. i
end

local function owners(circle, ctx)
    local out = {}
    for i, key in ipairs(KEYS) do
        out[i] = circle:winner(key, ctx or {}).address
    end
    return out
end

local function new(peers, previous)
    return chash.new(peers, previous, crowd.hash)
end

--- Peers with addresses that chance says, sorted.
local function chance_peers(random, n, weights)
    local list, seen = {}, {}
    while #list < n do
        local address = ("10.%d.%d.%d:80"):format(random(9), random(250), random(250))
        if not seen[address] then
            seen[address] = true
            list[#list + 1] = { address, weights and random(weights) or 1 }
        end
    end
    table.sort(list, function(a, b) return a[1] < b[1] end)
    return crowd.peers(list)
end

--- The address that ingress-nginx picks for each key, by the definition of its ring.
local function by_definition(peers)
    local points, out = {}, {}
    for _, peer in ipairs(peers) do
        local point = 0
        for _ = 1, 160 do
            local bytes = ffi.string(ffi.new("uint32_t[1]", point), 4)
            point = crowd.hash(peer.address .. bytes)
            points[#points + 1] = { point, peer.address }
        end
    end
    for i, key in ipairs(KEYS) do
        local hash, least = crowd.hash(key), math.huge
        for _, point in ipairs(points) do
            local distance = (point[1] - hash) % 2 ^ 32
            if distance < least then
                out[i], least = point[2], distance
            end
        end
    end
    return out
end

local function without(list, at)
    local out = {}
    for i, p in ipairs(list) do
        if i ~= at then
            out[#out + 1] = p
        end
    end
    return out
end

local function shuffled(list, random)
    local out = {}
    for i, p in ipairs(list) do
        table.insert(out, random(i), p)
    end
    return out
end

describe("consistent hash", function()
    it("moves no key that need not move when a peer goes or comes", function()
        local random = crowd.random()
        for round = 1, 30 do
            local n = 1 + random(40)
            local list = chance_peers(random, n, round % 3 == 0 and 5 or nil)
            local total = 0
            for _, p in ipairs(list) do
                total = total + p.weight
            end
            local at = random(n)
            local all, left = owners(new(list)), owners(new(without(list, at)))
            local moved = 0
            for i = 1, #KEYS do
                if all[i] == list[at].address then
                    moved = moved + 1
                else
                    assert.equal(all[i], left[i])
                end
            end
            -- 1/n + ε: a peer has its share, within what eight points allow.
            local share = list[at].weight / total
            assert.is_true(moved / #KEYS <= share * 1.35 + 0.01, n .. ": " .. moved / #KEYS)
        end
    end)

    it("moves 1/n of the keys on average, whoever goes", function()
        local random = crowd.random()
        local list = chance_peers(random, 10)
        local all, moved = owners(new(list)), 0
        for at = 1, 10 do
            local left = owners(new(without(list, at)))
            for i = 1, #KEYS do
                moved = moved + (all[i] ~= left[i] and 1 or 0)
            end
        end
        assert.equal(#KEYS, moved)
    end)

    it("moves only the keys of peers that are out, and to many others", function()
        local random = crowd.random()
        for _ = 1, 20 do
            local list = chance_peers(random, 3 + random(20))
            local circle = new(list)
            local before, heirs = owners(circle), {}
            for _, p in ipairs(list) do
                p.blocked = random(3) == 1
            end
            list[1].blocked, list[2].blocked, list[3].blocked = true, false, false
            local tried = random(2) == 1 and { [list[2].address] = true } or nil
            local now, counted = owners(circle, { tried = tried }), 0
            local out = {}
            for _, p in ipairs(list) do
                out[p.address] = p.blocked or tried and tried[p.address] or false
            end
            for i = 1, #KEYS do
                if not out[before[i]] then
                    assert.equal(before[i], now[i])
                else
                    assert.is_false(out[now[i]])
                    if before[i] == list[1].address and not heirs[now[i]] then
                        heirs[now[i]], counted = true, counted + 1
                    end
                end
            end
            local up = 0
            for _, o in pairs(out) do
                up = up + (o and 0 or 1)
            end
            assert.is_true(counted >= up * 0.6, counted .. " of " .. up)
            -- What is taken out is as what is not there, for everybody who decides.
            local there = {}
            for _, p in ipairs(list) do
                there[#there + 1] = not out[p.address] and p or nil
            end
            assert.same(owners(new(there)), now)
            assert.same(before, owners(circle, { any = true }))
        end
    end)

    it("decides the same whatever it has seen before, and in whatever order", function()
        local random = crowd.random()
        local circle
        for _ = 1, 20 do
            local list = chance_peers(random, random(12), 3)
            circle = new(list, circle)
            local expected = owners(new(list))
            assert.same(expected, owners(circle))
            assert.same(expected, owners(new(shuffled(list, random))))
            local same_again = new(list, circle)
            assert.equal(circle.points, same_again.points) -- not built again
            assert.same(expected, owners(same_again))
        end
    end)

    it("breaks ties by address", function()
        -- A hash that undoes the other one (FNV-1a) in the first of the points of each peer.
        local function hash(s)
            local h = 2166136261ULL
            for i = 1, #s do
                h = bit.bxor(h, 0ULL + s:byte(i)) * 16777619ULL % 4294967296ULL
            end
            return bit.tobit(4294967296 - tonumber(h))
        end
        local list = crowd.peers({ "a", "b", "c" })
        local one = chash.new(list, nil, hash)
        local other = chash.new({ list[3], list[2], list[1] }, nil, hash)
        local ties = 0
        for i = 1, one.count - 1 do
            assert.equal(one.points[i], other.points[i])
            assert.equal(list[one.owners[i]], other.peers[other.owners[i]])
            ties = ties + (one.points[i] == one.points[i - 1] and 1 or 0)
        end
        assert.equal(2, ties)
    end)

    it("spreads keys evenly", function()
        for n, allowed in pairs({ [2] = 0.1, [5] = 0.15, [20] = 0.2, [300] = 0.4 }) do
            local circle, count = new(crowd.pods(n)), {}
            local keys = n * 400
            for i = 1, keys do
                local address = circle:winner("k" .. i, {}).address
                count[address] = (count[address] or 0) + 1
            end
            for address, c in pairs(count) do
                assert.is_true(math.abs(c / 400 - 1) < allowed, n .. " " .. address .. " " .. c)
            end
        end
    end)

    it("spreads keys by weight", function()
        for _, weights in ipairs({ { 1, 2, 5 }, { 100, 200, 500 }, { 9000, 18000, 45000 } }) do
            local list = crowd.peers({
                { "10.0.0.1:80", weights[1] }, { "10.0.0.2:80", weights[2] },
                { "10.0.0.3:80", weights[3] },
            })
            local circle, count = new(list), {}
            for i = 1, 16000 do
                local p = circle:winner("k" .. i, {})
                count[p] = (count[p] or 0) + 1
            end
            for i, share in ipairs({ 2000, 4000, 10000 }) do
                local got = count[list[i]] / share
                assert.is_true(math.abs(got - 1) < 0.2, weights[i] .. ": " .. got)
            end
        end
        -- Memory is bounded, whatever the weights are.
        local list = crowd.pods(5000)
        for i, p in ipairs(list) do
            p.weight = i % 2 == 0 and 65535 or 65534
        end
        local circle = new(list)
        assert.is_true(circle.count <= 200000, circle.count)
        list = crowd.peers({ { "a", 1 }, { "b", 65535 } })
        assert.is_true(new(list).count < 300)
    end)

    it("hands a peer in slow start its keys one after another, and none twice", function()
        local list = chance_peers(crowd.random(), 8)
        local circle = new(list)
        local full, before = owners(circle), nil
        for _, share in ipairs({ 0.1, 0.4, 0.8, 1 }) do
            list[3].share = share
            local now, got, own = owners(circle), 0, 0
            for i = 1, #KEYS do
                if full[i] == list[3].address then
                    own = own + 1
                    got = got + (now[i] == full[i] and 1 or 0)
                    assert.is_true(before == nil or before[i] ~= full[i] or now[i] == full[i])
                else
                    assert.equal(full[i], now[i])
                end
            end
            assert.is_true(math.abs(got / own - share) < 0.08, got / own)
            before = now
        end
        for _, p in ipairs(list) do
            p.share = 0.000001 -- all are new
        end
        assert.is_table(circle:winner("x", {}))
    end)

    it("builds peers at a bearable price", function()
        local list = crowd.pods(1000)
        local hash = function(s) -- crc32 of nginx is a call into C; a fake that costs as little
            return #s * 7919 + s:byte(-6) * 104729 + s:byte(-7) * 1299709 + s:byte(-8) * 15485863
        end
        local price = work.count(function() chash.new(list, nil, hash) end) / #list
        assert.is_true(price < 2400, price) -- 10,000 took 15 ms at 1,900
    end)
end)

describe("chash", function()
    it("picks by the key, and draws without one", function()
        local b = new_balancer(crowd.pods(5), nil, crowd.options())
        local first = b:pick({ key = "a" })
        for _ = 1, 20 do
            assert.equal(first, b:pick({ key = "a" }))
        end
        local count = crowd.counts(b, 5000)
        for _, p in ipairs(b.peers) do
            assert.is_true(math.abs(count[p.address] / 1000 - 1) < 0.15)
        end
    end)

    it("keeps a key on a peer that pauses, until that peer hangs or fails", function()
        local b = new_balancer(crowd.pods(5), nil, crowd.options())
        local owner = b:pick({ key = "a" })
        owner.blocked = true
        owner.silence = ejections.PAUSED
        assert.equal(owner, b:pick({ key = "a" }))
        assert.not_equal(owner, b:pick({ key = "a", tried = { [owner.address] = true } }))
        for _ = 1, 50 do
            assert.not_equal(owner, b:pick({}))
        end
        owner.silence = ejections.HUNG
        assert.not_equal(owner, b:pick({ key = "a" }))
    end)

    it("draws from a key's group of peers", function()
        local random = crowd.random()
        local list = crowd.pods(20)
        local options = crowd.options({ random = random, subset = 3 })
        local b = new_balancer(list, nil, options)
        local function group(balancer, key)
            local found, n = {}, 0
            for _ = 1, 60 do
                local p = balancer:pick({ key = key })
                n = n + (found[p.address] and 0 or 1)
                found[p.address] = (found[p.address] or 0) + 1
            end
            return found, n
        end
        local changed = 0
        local fewer = new_balancer(without(list, 7), b, options)
        for i = 1, 100 do
            local found, n = group(b, "k" .. i)
            assert.equal(3, n)
            local after = group(fewer, "k" .. i)
            for address in pairs(found) do
                if address ~= list[7].address then
                    assert.is_truthy(after[address]) -- the others of a group stay in it
                end
            end
            changed = changed + (found[list[7].address] and 1 or 0)
        end
        assert.is_true(changed > 3 and changed < 30, changed) -- 3/20 of the groups
    end)

    it("takes all peers for a group when there are not more", function()
        local list = crowd.pods(3)
        local b = new_balancer(list, nil, crowd.options({ subset = 5 }))
        local count = crowd.counts(b, 3000, { key = "x" })
        for _, p in ipairs(list) do
            assert.is_true(math.abs(count[p.address] / 1000 - 1) < 0.1)
        end
        list[1].blocked = true
        list[2].blocked = true
        assert.equal(list[3], b:pick({ key = "x" }))
    end)
end)

describe("the ring of ingress-nginx", function()
    it("picks its peers, whatever their weights and the ring before", function()
        local peers = chance_peers(crowd.random(), 5, 4)
        assert.same(by_definition(peers), owners(chash.new(peers, new(peers), crowd.hash, true)))
    end)

    it("gives the keys of a blocked peer to those that get them once it is gone", function()
        local peers = crowd.pods(4)
        peers[2].blocked = true
        assert.same(by_definition(without(peers, 2)),
            owners(chash.new(peers, nil, crowd.hash, true)))
    end)
end)

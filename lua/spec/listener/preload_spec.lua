local fixture = require "spec.support.fixture"
local lru_cache = require "headgate.listener.lru_cache"
local preload = require "headgate.listener.preload"
local preload_list = require "headgate.listener.preload_list"

local PARSE_SECONDS = 0.01

describe("the preloading of certificates", function()
    local meta, cache, preloader, keys, warmed, freed, clock, rested, exiting

    local function parsed(id)
        local known = cache:get(id)
        if keys[id] and not (known and known.key == keys[id]) then
            clock = clock + PARSE_SECONDS
            cache:set(id, { key = keys[id] })
        end
        return cache:get(id)
    end

    before_each(function()
        meta = fixture.dict()
        keys, warmed, freed = {}, {}, {}
        clock, rested, exiting = 0, 0, false
        cache = lru_cache.new(1024, function(value) freed[#freed + 1] = value.key end)
        preloader = preload.new({
            meta = meta, cache = cache, parsed = parsed,
            warm_key = function(key) warmed[#warmed + 1] = key end,
            now = function() return clock end,
            sleep = function(seconds) rested = rested + seconds end,
            later = function(_, run) run() end,
            exiting = function() return exiting end,
        })
    end)

    local function push(id, key)
        keys[id] = key or id
        preload_list.add(meta, "cert/" .. id)
    end

    local function push_many(count, prefix)
        for i = 1, count do
            push((prefix or "shop/") .. i)
        end
    end

    it("prepares each new or renewed certificate once, and rests in between", function()
        for _, pushed in ipairs({ { "shop/a" }, { "shop/b" }, { "shop/a", "renewed" } }) do
            push(unpack(pushed))
            preloader.tick()
            preloader.tick()
        end
        assert.same({ "shop/a", "shop/b", "renewed" }, warmed)
        assert.near(4 * clock, rested, 1e-9)
    end)

    it("prepares at most 512, and gives the place of a deleted one to the next", function()
        push_many(600)
        preloader.tick()
        assert.equal(512, #warmed)
        preload_list.remove(meta, "cert/shop/1")
        push("shop/new")
        preloader.tick()
        assert.same({ "shop/1" }, freed)
        assert.equal("shop/new", warmed[513])
        assert.equal(512, cache.count)
    end)

    it("does not let long names fill the dict", function()
        push_many(512, ("n"):rep(300))
        assert.is_true(#meta:get("preload/ids") <= 48 * 1024)
    end)

    it("evicts no certificate that clients use", function()
        for i = 1, cache.size do
            cache:set("used/" .. i, { key = i })
        end
        push("shop/a")
        preloader.tick()
        assert.same({}, freed)
    end)

    it("goes on after a certificate that cannot be parsed", function()
        push_many(3)
        keys["shop/2"] = nil
        preloader.tick()
        assert.equal(2, #warmed)
    end)

    it("does not delay a worker's exit", function()
        push("shop/a")
        exiting = true
        preloader.tick()
        assert.equal(0, cache.count)
    end)

    it("takes one second in the master, and leaves the keys and the rest to workers", function()
        push_many(200)
        preloader.in_master()
        assert.near(1, clock, 1.1 * PARSE_SECONDS)
        assert.same({}, warmed)
        preloader.tick()
        assert.equal(200, #warmed)
        assert.near(200 * PARSE_SECONDS, clock, 1e-9)
    end)

    it("finds the certificates that release 0.4 has pushed, and searches only once", function()
        keys["shop/a"] = "old"
        preload_list.ensure(meta, { get_keys = function() return { "host/a", "cert/shop/a" } end })
        preload_list.ensure(meta, { get_keys = error })
        preloader.tick()
        assert.same({ "old" }, warmed)
    end)
end)

local fixture = require "spec.support.fixture"
local lru_cache = require "headgate.listener.lru_cache"
local preload = require "headgate.listener.preload"
local preload_list = require "headgate.listener.preload_list"

local PARSE_SECONDS = 0.01

describe("the preloading of certificates", function()
    local meta, cache, preloader, keys, warmed, freed, clock, slept_seconds, exiting

    local function parse_certificate(id)
        local known = cache:get(id)
        local is_current = known and known.key == keys[id]
        if keys[id] and not is_current then
            clock = clock + PARSE_SECONDS
            cache:set(id, { key = keys[id] })
        end
        return cache:get(id)
    end

    before_each(function()
        meta = fixture.dict()
        keys, warmed, freed = {}, {}, {}
        clock = 0
        slept_seconds = 0
        exiting = false
        cache = lru_cache.new(1024, function(value) freed[#freed + 1] = value.key end)
        preloader = preload.new({
            meta = meta, cache = cache, parsed = parse_certificate,
            warm_key = function(key) warmed[#warmed + 1] = key end,
            now = function() return clock end,
            sleep = function(seconds) slept_seconds = slept_seconds + seconds end,
            later = function(_, run) run() end, -- a timer that ignores its delay, so each tick() finishes its work at once
            exiting = function() return exiting end,
        })
    end)

    local function add_certificate(id, key)
        keys[id] = key or id
        preload_list.add(meta, "cert/" .. id)
    end

    local function add_certificates(count, prefix)
        for i = 1, count do
            add_certificate((prefix or "shop/") .. i)
        end
    end

    it("prepares each new or renewed certificate once, and sleeps four times as long as it works", function()
        for _, pushed in ipairs({ { id = "shop/a" }, { id = "shop/b" }, { id = "shop/a", key = "renewed" } }) do
            add_certificate(pushed.id, pushed.key)
            preloader.tick()
            preloader.tick() -- the second tick must find nothing to do
        end
        assert.same({ "shop/a", "shop/b", "renewed" }, warmed)
        assert.near(4 * clock, slept_seconds, 1e-9)
    end)

    it("prepares at most 512, and reuses the slot of a deleted certificate", function()
        add_certificates(600)
        preloader.tick()
        assert.equal(512, #warmed)
        preload_list.remove(meta, "cert/shop/1")
        add_certificate("shop/new")
        preloader.tick()
        assert.same({ "shop/1" }, freed)
        assert.equal("shop/new", warmed[513])
        assert.equal(512, cache.count)
    end)

    it("does not let long names fill the dict", function()
        add_certificates(512, ("n"):rep(300)) -- these IDs would take about 150 KiB
        assert.is_true(#meta:get("preload/ids") <= 48 * 1024)
    end)

    it("evicts no certificate that clients use", function()
        for i = 1, cache.size do
            cache:set("used/" .. i, { key = i })
        end
        add_certificate("shop/a")
        preloader.tick()
        assert.same({}, freed)
    end)

    it("goes on after a certificate that cannot be parsed", function()
        add_certificates(3)
        keys["shop/2"] = nil -- makes the fake parser fail
        preloader.tick()
        assert.equal(2, #warmed)
    end)

    it("does not delay a worker's exit", function()
        add_certificate("shop/a")
        exiting = true
        preloader.tick()
        assert.equal(0, cache.count)
    end)

    it("parses for one second in the master; workers parse the rest and warm all keys", function()
        add_certificates(200)
        preloader.in_master()
        assert.near(1, clock, 1.1 * PARSE_SECONDS)
        assert.same({}, warmed)
        preloader.tick()
        assert.equal(200, #warmed)
        assert.near(200 * PARSE_SECONDS, clock, 1e-9)
    end)
end)

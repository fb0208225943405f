require "spec.support.openssl"
local KINDS = require("headgate.shared.store").KINDS
local fixture = require "spec.support.fixture"
local in_flight = require "headgate.pdk.in_flight"
local logouts = require "headgate.filter.authenticate.oidc.logout"
local support = require "spec.support.stores"

describe("the store", function()
    local CAPACITY, NAMESPACE_SHARE = 1000, 800 -- a namespace may use 80% of the capacity
    local time, lost_workers, options, stores, overflows

    local function now() return time end

    before_each(function()
        time = 1000
        lost_workers = 0
        -- Twice the capacity leaves the dicts enough room, so the tests hit the store's own limits first.
        options = {
            now = now, kinds = {}, entries = support.dict(now, 2 * CAPACITY),
            index = support.dict(now), lost_workers = function() return lost_workers end,
        }
        for i, kind in ipairs(KINDS) do
            options.kinds[i] = setmetatable({ capacity = CAPACITY }, { __index = kind })
        end
        stores, overflows = support.new(options)
    end)

    local function flood(kind, namespace, entries, seconds)
        local store = stores:open(kind, namespace)
        for i = 1, entries do
            store:incr(namespace .. time .. " " .. i, 1, 0, seconds or 60)
        end
        stores:flush()
    end

    it("fits into the dicts of nginx.conf", function()
        local bytes = 0
        for _, kind in ipairs(KINDS) do
            local entry_bytes = kind.name == "texts" and 4096 or 128 -- A text may fill a whole page of the dict.
            bytes = bytes + kind.capacity * entry_bytes
        end
        -- Each kind may exceed its capacity by 12.5%, as a reserve for namespaces with few entries. nginx needs another 1% to manage the
        -- pages. The dict has 128 MiB.
        assert.is_true(bytes * 1.125 * 1.01 <= 128 * 1024 * 1024, "raise storeBytes in gateway/nginxconf")
    end)

    for _, flooded in ipairs(KINDS) do
        it("protects a neighbor from a flood of " .. flooded.name, function()
            -- The owner "shop/policy" is an object in the namespace "shop", so it gets the same store as "shop" below.
            for _, kind in ipairs(KINDS) do
                assert(stores:open(kind.name, "shop/policy"):set(kind.name, 7, 10))
            end
            flood(flooded.name, "noisy", 5 * CAPACITY)
            flood(flooded.name, "shop", 100)
            for _, kind in ipairs(KINDS) do
                local store = stores:open(kind.name, "shop")
                assert.equal(7, store:get(kind.name))
                assert.is_nil(store:reset_at()) -- its entries were never dropped for lack of room
            end
            assert.is_nil(overflows[flooded.name .. "/shop"])
            assert.is_true(overflows[flooded.name .. "/noisy"] > 0)
        end)
    end

    it("enforces one share for all workers, and evicts short-lived entries first", function()
        stores:open("plugins", "shop"):set("ban", 1, 3600)
        for _ = 1, 32 do
            stores:flush()
            stores = support.new(options) -- another worker, with the same shared dicts
            time = time + 1
            flood("plugins", "shop", 100)
        end
        assert.same({ used = NAMESPACE_SHARE, limit = NAMESPACE_SHARE, namespace = "shop" }, stores:usage().plugins)
        assert.equal(NAMESPACE_SHARE, #options.entries:get_keys())
        assert.equal(1, stores:open("plugins", "shop"):get("ban"))
    end)

    it("reuses the room of expired entries", function()
        for _ = 1, 10 do
            flood("rates", "shop", NAMESPACE_SHARE / 2)
            time = time + 61
        end
        assert.same({}, overflows)
        stores:sweep()
        assert.same({ used = 0, limit = NAMESPACE_SHARE }, stores:usage().rates)
    end)

    it("counts a key once, however often it expires or is overwritten", function()
        local store = stores:open("rates", "shop")
        for _ = 1, 50 do
            time = time + 2
            store:incr("client", 1, 0, 1)
            store:set("client", 5, 1)
            stores:flush()
        end
        assert.equal(1, stores:usage().rates.used)
    end)

    -- Beyond its capacity, a kind has a small reserve for namespaces with few entries. The floods of a, b and c use up both the capacity
    -- and the reserve, so there is no room for the namespace "late".
    it("refuses a namespace while even the reserve is used up", function()
        for _, namespace in ipairs({ "a", "b", "c", "late" }) do
            flood("rates", namespace, CAPACITY)
        end
        local late = stores:open("rates", "late")
        assert.is_nil((late:incr("client", 1, 0, 60)))
        time = time + 61
        stores:sweep()
        assert.equal(1, late:incr("client", 1, 0, 60))
    end)

    it("keeps counts of running requests, and frees those of ended ones", function()
        local store = stores:open("requests", "shop")
        local request
        local limiter = in_flight.new({ counters = fixture.counters(), now = now, place = function() return request end })
        local function start_request(client_number)
            local client_key = client_number .. " " -- the limiter appends a number to this key, so it ends with a separator
            local max_in_flight = 1
            return limiter:enter(store, client_key, max_in_flight)
        end
        -- Each client needs one entry in the store. The last client is refused, because the namespace has no entry left.
        for i = 1, NAMESPACE_SHARE + 1 do
            request = i
            assert.equal(i <= NAMESPACE_SHARE, start_request(i))
        end
        for i = 2, NAMESPACE_SHARE do
            request = i
            limiter:leave()
        end
        stores:sweep()
        -- Client 2 starts a new request while its counter, now at zero, is about to expire. The counter must then be kept.
        assert.is_true(start_request(2))
        -- A day later, the requests of the clients 1 and 2 are still running, so those clients may not start another.
        time = time + 86400
        stores:sweep()
        assert.equal(2, stores:usage().requests.used)
        request = 0 -- an ID that no running request has
        assert.is_false(start_request(1))
        assert.is_false(start_request(2))
        -- After a worker dies, the counts can no longer be trusted, so they are dropped.
        lost_workers = 1
        stores:sweep()
        assert.same({}, options.entries:get_keys())
    end)

    it("ends all older sessions of a namespace rather than forget a logout", function()
        -- If a namespace's logouts exceed its share, all of them are dropped. To fail closed, every session that began earlier then counts
        -- as logged out.
        local logout = logouts.new({})
        local conf = { logouts = stores:open("logouts", "shop") }
        local session = { id = "ann", began = time - 5 }
        flood("logouts", "shop", NAMESPACE_SHARE)
        assert.is_false(logout.is_logged_out(conf, session))
        conf.logouts:set("oidc ended ann", true, 60) -- this logout exceeds the namespace's share
        assert.is_true(logout.is_logged_out(conf, session))
        -- The namespace now has room again, and a session that begins afterwards is not affected.
        time = time + 1
        flood("logouts", "shop", NAMESPACE_SHARE / 2)
        assert.is_false(logout.is_logged_out(conf, { id = "bob", began = time }))
    end)
end)

local shedding = require "headgate.overload.shedding"
local usage = require "headgate.overload.usage"

local LIMIT = 2000

--- A worker whose admitted requests keep two connections each, unless they are "quick".
local function new_worker()
    local w = { now = 0, busy = 0, censuses = 0, pooled = {} }
    local accounts = {}
    local assigned, client_ip
    w.connections = {
        limit = LIMIT,
        busy = function() return w.busy + #w.pooled end,
        assign = function(number) assigned = number end,
        unassign = function() assigned = nil end,
        make_room = function() end,
        take_closed = function() return 0 end,
        is_trusted = function(ip) return ip == "10.0.0.1" end,
        census = function()
            w.censuses = w.censuses + 1
            local copy = {}
            for number, held in pairs(accounts) do
                copy[number] = { total = held.total, waiting = held.waiting, clients = {} }
                for ip, count in pairs(held.clients) do
                    copy[number].clients[ip] = count
                end
            end
            return {
                accounts = copy, slow_clients = {}, excess = {}, incomplete = {}, pooled = w.pooled,
                idle_streams = 0,
            }
        end,
    }
    w.shedding = shedding.new({
        now = function() return w.now end, client_ip = function() return client_ip end,
        count_refusal = function() end,
    })
    w.shedding.start(w.connections)

    local function hold(kind)
        local held = accounts[assigned] or { total = 0, waiting = 0, clients = {} }
        accounts[assigned] = held
        held.total = held.total + 2
        held.waiting = held.waiting + (kind == "hung" and 2 or 0)
        held.clients[client_ip] = (held.clients[client_ip] or 0) + 2
        w.busy = w.busy + 2
    end

    --- Send requests of the kind "quick", "hung" or "websocket"; return how many were admitted.
    function w.send(count, kind, service, ip)
        local admitted = 0
        client_ip = ip or "10.0.0.1"
        for _ = 1, count do
            w.now = w.now + 0.001
            if w.shedding.admit_to_backend(service .. "/80") then
                admitted = admitted + 1
                if kind ~= "quick" then
                    hold(kind)
                end
            end
        end
        return admitted
    end
    return w
end

describe("load shedding", function()
    local w
    before_each(function() w = new_worker() end)

    it("refuses nothing, and takes no census, below 75 %", function()
        assert.equal(750, w.send(750, "hung", "shop/web"))
        assert.equal(0, w.censuses)
        assert.equal(0, w.send(100, "hung", "shop/web"))
    end)

    it("admits WebSockets up to 80 %", function()
        assert.equal(800, w.send(2000, "websocket", "shop/chat"))
    end)

    it("serves a busy neighbour in the same namespace with few censuses", function()
        w.send(2000, "hung", "shop/web")
        assert.equal(10000, w.send(10000, "quick", "shop/api"))
        assert.is_true(w.censuses < 30)
    end)

    it("stops a hung Service before a larger healthy one", function()
        w.send(650, "websocket", "shop/chat")
        assert.is_true(w.send(2000, "hung", "blog/web") < 150)
        assert.equal(10, w.send(10, "websocket", "shop/chat"))
    end)

    it("leaves room when several Services hang one after the other", function()
        for i = 1, 5 do
            w.send(2000, "hung", "team" .. i .. "/web")
        end
        assert.equal(1000, w.send(1000, "quick", "shop/api"))
    end)

    it("leaves room when one namespace has many hung Services", function()
        for i = 1, 4000 do
            w.send(1, "hung", "big/web" .. i % 100)
        end
        assert.equal(10, w.send(10, "hung", "shop/api"))
    end)

    it("admits other clients of a Service that one client has filled", function()
        w.send(2000, "websocket", "shop/chat", "192.0.2.7")
        assert.equal(20, w.send(20, "websocket", "shop/chat", "192.0.2.8"))
        assert.equal(0, w.send(20, "websocket", "shop/chat", "192.0.2.7"))
    end)

    it("does not count idle connections to backends", function()
        for slot = 1, 200 do
            w.pooled[slot] = slot
        end
        assert.equal(750, w.send(2000, "hung", "shop/web"))
    end)

    it("reports the fullest worker, its users, and shedding in the last minute", function()
        local stored = { ["connections/1"] = { used = 10, limit = LIMIT, refused = false } }
        local function same(value) return value end
        local report = usage.new({
            meta = { get = function(_, key) return stored[key] end,
                safe_set = function(_, key, value) stored[key] = value end },
            worker = { id = function() return 0 end, count = function() return 3 end },
            encode = same, decode = same, now = function() return w.now end, shedding = w.shedding,
        })
        w.send(2000, "hung", "shop/web", "192.0.2.7")
        report.publish(w.connections)
        assert.same({ used = 1500, limit = LIMIT, refused = true, users = {
            { name = "Service shop/web", used = 1500 }, { name = "client 192.0.2.7", used = 1500 },
        } }, report.fullest())
        w.now = w.now + 61
        report.publish(w.connections)
        assert.is_false(report.fullest().refused)
    end)
end)

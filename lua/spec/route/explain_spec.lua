local explain = require "headgate.route.explain"
local router = require "headgate.route.router"

local ANY_VERSION = 1

-- The hostname "broken" simulates an undecodable host.
local function new_recorder(host, upstreams)
    local published = {}
    local real_router = router.new({
        hosts = {
            get = function(_, name)
                if name == "broken" then
                    return nil, true
                end
                return name == host.name and host or nil
            end,
            get_if_cached = function() end,
        },
        re_find = function(path, pattern) return path:find(pattern) end,
    })
    local recorder = explain.watch({
        router = real_router,
        upstreams = { get = function(_, id) return upstreams[id] end },
        publish = function(record) published[#published + 1] = record end,
        revision = function() return 7 end, -- an arbitrary number, which every record must repeat
    })
    return recorder, function() return published[#published] end
end

local HOST = router.build_whole_host({
    name = "h", exact = { ["/e"] = 1 },
    prefix = { [""] = 2 }, lengths = { 0 },
    routes = {
        { backends = { "u" }, source = { "Ingress", "n", "i", "s", "80" }, redirect = {},
            maxBody = 5, policy = "1,2,3,4", profile = "p" },
        { unavailable = true, source = { "Ingress", "n", "j", "", "" } },
    },
})

describe("explain", function()
    it("forwards each lookup and records its result", function()
        local recorder, last_record = new_recorder(HOST, { u = { count = 2, kind = "round_robin" } })
        assert.equal(HOST, recorder.router:host("h", ANY_VERSION))
        assert.same({ revision = 7, name = "h", host = "h" }, last_record())
        assert.equal(HOST[1], recorder.router:match(HOST, "/e"))
        assert.same({
            type = "exact", path = "/e", source = { "Ingress", "n", "i", "s", "80" },
            maxBody = 5, policy = "1,2,3,4", profile = "p", redirects = true, rewrites = false,
            backends = { "u" },
        }, last_record().route)
        assert.equal("/e", last_record().path)
        assert.equal(2, recorder.upstreams:get("u", ANY_VERSION).count)
        assert.same({ id = "u", count = 2, known = true, algorithm = "round_robin" },
            last_record().upstream)
        assert.is_nil(recorder.upstreams:get("gone", ANY_VERSION))
        assert.same({ id = "gone", count = 0, known = false }, last_record().upstream)
    end)

    it("starts a new record for each request", function()
        local recorder, last_record = new_recorder(HOST, {})
        recorder.router:host("h", ANY_VERSION) -- each request begins with the lookup of its host
        recorder.router:match(HOST, "/other")
        assert.equal("prefix", last_record().route.type)
        assert.is_true(last_record().route.unavailable)
        local host, broken = recorder.router:host("broken", ANY_VERSION)
        assert.is_nil(host)
        assert.is_true(broken)
        assert.same({ revision = 7, name = "broken", broken = true }, last_record())
        assert.is_nil(recorder.router:host("nobody", ANY_VERSION))
        assert.same({ revision = 7, name = "nobody" }, last_record())
    end)

    it("records the checks that were not run, apart from their wording", function()
        local recorder, last_record = new_recorder(HOST, {})
        recorder.router:host("h", ANY_VERSION)
        recorder.note("first")
        assert.is_nil(last_record().untested)
        recorder.note("second", "password")
        recorder.note("third", "server")
        assert.same({ "first", "second", "third" }, last_record().notes)
        assert.same({ "password", "server" }, last_record().untested)
    end)

    it("records the regular expression that matched", function()
        local host = router.build_host({
            name = "r", regex = { { "^/a", 1 } },
            routes = { { backends = { "u" }, source = {} } },
        })
        local recorder, last_record = new_recorder(host, {})
        recorder.router:host("r", ANY_VERSION)
        assert.equal(host[1], recorder.router:match(host, "/a"))
        assert.equal("regex", last_record().route.type)
        assert.equal("^/a", last_record().route.path)
        assert.is_nil(recorder.router:match(host, "/b"))
        assert.is_nil(last_record().route)
    end)

    it("tells why a regular expression could not be run", function()
        local published
        local recorder = explain.watch({
            router = {
                host = function() return HOST end,
                match = function() return nil, nil, "match limit" end,
            },
            upstreams = {}, publish = function(record) published = record end,
            revision = function() return 1 end,
        })
        recorder.router:host("h", ANY_VERSION)
        local _, _, err = recorder.router:match(HOST, "/x")
        assert.equal("match limit", err)
        assert.equal("match limit", published.error)
    end)

    it("takes addresses from the PROXY protocol", function()
        local function run(scheme, address)
            local var = {
                proxy_protocol_server_addr = address, headgate_trusted = "0",
                headgate_explain_trusted = "1",
            }
            local routed_scheme
            local phase = explain.phase({ var = var, route = function(s) routed_scheme = s end })
            phase(scheme)
            assert.equal(scheme, routed_scheme)
            return var
        end
        assert.equal("10.0.0.1", run("http", "10.0.0.1").headgate_server_addr)
        assert.equal("[::1]", run("http", "::1").headgate_server_addr)
        assert.equal("", run("http", nil).headgate_server_addr)
        -- The scheme "forwarded" means that the gateway is behind a trusted proxy. Only then does the handler overwrite $headgate_trusted
        -- ("0") with $headgate_explain_trusted ("1"), which says whether the simulated client is trusted.
        assert.equal("0", run("https", "::1").headgate_trusted)
        assert.equal("1", run("forwarded", "::1").headgate_trusted)
    end)

    it("echoes the request", function()
        local sent
        local ngx = { var = { request = "GET / HTTP/1.1", http_host = "h" }, header = {} }
        ngx.exit = function(status) ngx.exit_status = status end
        local function encode(value)
            sent = value
            return "json"
        end
        local handler = explain.echo({ ngx = ngx, encode = encode })
        handler()
        assert.same({ request = "GET / HTTP/1.1", host = "h" }, sent)
        assert.equal("json", ngx.header["X-Headgate-Sent"])
        assert.equal(200, ngx.exit_status)
    end)
end)

local backend = require "headgate.route.backend"
local balancer = require "headgate.upstream.balancer"
local fixture = require "spec.support.fixture"
local guarded = require "headgate.route.guarded"
local request = require "headgate.route.request"
local responses = require "headgate.route.responses"
local rewrite_target = require "headgate.route.rewrite_target"
local router = require "headgate.route.router"
local split = require "headgate.route.split"

--- Run the phase with a fake of nginx; gives what happened.
local function run(o)
    local out = { var = o.var, sent = {} }
    local ngx = {
        var = o.var, header = {}, HTTP_OK = 200,
        print = function(body) out.body = body end,
        exit = function(status) out.exited = status end,
        exec = function(to) out.exec = to end,
        escape_uri = function(s) return s end,
        req = {
            set_uri = function(path) out.uri = path end,
            set_uri_args = function(args) out.args = args end,
            clear_header = function(name) out.cleared = name end,
            set_header = function(name, value) out.sent[name] = value end,
        },
    }
    o.var.uri = o.var.uri or "/"
    o.var.request_uri = o.var.request_uri or o.var.uri
    o.var.headgate_host = o.var.headgate_host or o.var.http_host
    local handed = fixture.handover()
    if o.before then
        handed.give(o.before)
    end
    local function get(name) return o.var[name] end
    local settings = { get = function() return o.settings end }
    local context = {
        ngx = ngx, state = {
            stamp = function() return o.stamp or 1 end,
            refresh = function() o.stamp = o.pushed end,
            committed = function() return o.revision or 1 end,
        },
        router = {
            host = function(_, name) out.host = name return o.host, o.broken end,
            match = function() return o.route, o.captures, o.err end,
            rest = function() return o.rest end,
        },
        variables = {
            get = get, set = function(name, value) o.var[name] = value end,
            path = function() return o.var.uri, true end,
            body = function() return tonumber(o.var.content_length) or 0 end,
        },
        config = {
            profiles = { known = true }, streaming = { known = true },
            own_headers = { known = true }, access_log = o.logged,
        },
        headers = {
            remove_forged = function(prefixes_only) out.distrusted = not prefixes_only end,
            set_request_id = function() out.identified = true end, write = function() end,
        },
        responses = responses.new({ ngx = ngx, get = get, settings = settings }),
        handover = handed, metrics = o.metrics,
    }
    local own_backend = backend.new(context, {
        upstreams = o.upstreams or { get = function() return o.upstream end },
        random = o.random, peers = o.peers, bodies = o.bodies,
        rewrite_target = rewrite_target.new({ ngx = ngx, get = get }),
    })
    local clients = { get = function(_, name) return o.lists[name] end }
    request.new(context, {
        backend = own_backend, settings = settings, report = fixture.report(),
        guarded = guarded.new(context, { backend = own_backend, clients = clients }),
    })(o.scheme or "http")
    out.upstream, out.label = handed.upstream(), handed.label()
    out.location = ngx.header.Location
    out.status, out.header = out.location and out.exited or ngx.status, ngx.header
    return out
end

local UP = { count = 1, pool = "07_http", runtime = {} }
local HOST = { name = "h" }

describe("request", function()
    it("hands upstream, pool and policy over", function()
        local out = run({ var = { host = "h", http_host = "h" }, host = HOST, upstream = UP,
            route = { backend = "u", policy = "1,2,3,4" } })
        assert.equal("u", out.upstream)
        assert.equal("07_http", out.var.hg_pool)
        assert.equal("1,2,3,4", out.var.headgate_policy)
        assert.is_nil(out.status)
        assert.is_nil(out.exec)
    end)

    it("does not deny a host that it looked up just before the first push", function()
        assert.equal(503, run({ var = { host = "h" }, stamp = 0, revision = 1 }).status)
    end)

    it("matches again when a push has just replaced the backend", function()
        local o = { var = { host = "h" }, host = HOST, route = { backend = "old" } }
        o.upstreams = { get = function(_, id)
            o.pushed, o.route = 2, { backend = "new" }
            return id == "new" and UP or nil
        end }
        assert.equal("new", run(o).upstream)
    end)

    it("gives it an ID, and tells the access log where there is one", function()
        local o = { var = { host = "h", http_host = "h" }, host = HOST, upstream = UP,
            route = { backend = "u" } }
        local out = run(o)
        assert.is_true(out.identified)
        assert.is_nil(out.var.headgate_upstream)
        o.logged = true
        assert.equal("u", run(o).var.headgate_upstream)
    end)

    it("tells of a request that goes to a peer once, however often it comes by", function()
        local opened = 0
        local o = {
            var = { host = "h", http_host = "h" }, host = HOST, upstream = UP,
            route = { backend = "u", label = "l" },
            metrics = { opened = function() opened = opened + 1 end },
        }
        assert.equal("l", run(o).label)
        assert.equal(1, opened)
        o.before = "u"
        run(o)
        assert.equal(1, opened)
    end)

    it("goes into the profile, if nginx.conf has it", function()
        local o = { var = { host = "h", http_host = "h" }, host = HOST, upstream = UP,
            route = { backend = "u", profile = "known" } }
        assert.equal("@known", run(o).exec)
        o.route.profile = "unknown"
        assert.is_nil(run(o).exec)
    end)

    it("tells the balancer of policies, and the cookie of its path", function()
        local up = { count = 1, pool = "07_http", runtime = {} }
        local function handed(route)
            route.backend = "u"
            return run({ var = { host = "h", http_host = "h" }, host = HOST, upstream = up,
                route = route }).var
        end
        assert.is_nil(handed({}).headgate_policy)
        assert.is_nil(up.runtime.policies)
        assert.equal("/x", handed({ policy = "1,2,3,4,0", cookiePath = "/x" }).headgate_cookie_path)
        assert.equal("a.internal", handed({ peerHost = "a.internal" }).headgate_peer_host)
        assert.is_true(up.runtime.policies)
        assert.equal("0", handed({ noLog = true }).headgate_log)
    end)

    it("chooses the pool by the protocol of the profile", function()
        local function pool(own) return balancer.pool(UP, own) end
        assert.equal("07_http", pool(nil))
        assert.equal("07_grpc", pool("_grpc"))
        assert.equal("07_grpc", pool("_grpc"))
        assert.equal("headgate_https_0123", pool("headgate_https_0123"))
        local function handed(profile)
            return run({ var = { host = "h", http_host = "h" }, host = HOST, upstream = UP,
                route = { backend = "u", profile = profile, pool = "_grpc" } })
        end
        assert.equal("07_grpc", handed("known").var.hg_pool)
        -- nginx.conf does not have it yet, and no other profile speaks its protocol.
        assert.equal(503, handed("unknown").status)
        assert.equal("not-loaded", handed("unknown").var.headgate_reason)
    end)

    describe("with limits", function()
        local function limited(o)
            local counted = {}
            local up = {
                count = 1, pool = "07_http",
                runtime = {
                    bounded = not o.free,
                    admission = { enter = function() return not o.full, o.full and 7 end },
                },
            }
            local out = run({
                var = {
                    host = "h", http_host = "h", headgate_peer = o.before and "+a:1",
                },
                before = o.before, host = HOST, upstream = up, route = { backend = "u" },
                peers = {
                    any_counted = true,
                    finished = function(_, id, _, get)
                        counted[#counted + 1] = { id, get("headgate_peer") }
                    end,
                },
            })
            out.counted = counted
            return out
        end

        it("marks a request that was let in", function()
            local out = limited({})
            assert.equal("+", out.var.headgate_peer)
            assert.equal("u", out.upstream)
            assert.equal("", limited({ free = true }).var.headgate_peer)
        end)

        it("answers 503 when there is no room", function()
            local out = limited({ full = true })
            assert.equal(503, out.status)
            assert.equal(7, out.header["Retry-After"])
            assert.is_nil(out.upstream)
        end)

        it("ends the first part of a request that a peer sent here again", function()
            local out = limited({ before = "v" })
            assert.same({ { "v", "+a:1" } }, out.counted)
            assert.equal("+", out.var.headgate_peer)
        end)
    end)

    it("answers 404 and 503", function()
        local var = { host = "h", http_host = "h", uri = "/" }
        assert.equal(404, run({ var = var }).status)
        local rest = { unavailable = true, rest = true }
        assert.equal(404, run({ var = var, host = HOST, rest = rest }).status)
        assert.equal(503, run({ var = var, broken = true }).status)
        assert.equal(404, run({ var = var, host = HOST }).status)
        assert.equal(503, run({ var = var, host = HOST, err = "limit" }).status)
        assert.equal(503, run({ var = var, host = HOST, route = { unavailable = true } }).status)
        local route = { backend = "u" }
        assert.equal(503, run({ var = var, host = HOST, route = route }).status)
        assert.equal(503, run({
            var = var, host = HOST, route = route, upstream = { count = 0 },
        }).status)
    end)

    it("answers 413 by Content-Length", function()
        local route = { backend = "u", maxBody = 10 }
        local function status(length)
            return run({
                var = { host = "h", http_host = "h", content_length = length }, host = HOST,
                route = route, upstream = UP,
            }).exited
        end
        assert.is_nil(status("10"))
        assert.is_nil(status(nil))
        assert.equal(413, status("11"))
    end)

    it("answers 507 where a body has no room, unless none is written to disk", function()
        local o = {
            var = { host = "h", http_host = "h", content_length = "9" }, host = HOST, upstream = UP,
            route = { backend = "u", maxBody = 10 },
        }
        o.bodies = { enter = function(_, host, length, most)
            assert.same({ "h", 9, 10 }, { host, length, most })
            return o.room
        end }
        assert.equal(507, run(o).status)
        o.room = true
        assert.is_nil(run(o).status)
        o.room, o.route.profile = false, "known"
        assert.is_nil(run(o).status)
        o.route.profile, o.var.content_length = nil, nil
        assert.is_nil(run(o).status)
    end)

    it("answers 508 where a request came round too often", function()
        local up = { count = 1, pool = "07_http", runtime = {}, outside = true }
        local function passed(hops)
            return run({ var = { host = "h", http_host = "h", hg_loop = hops }, host = HOST,
                upstream = up, route = { backend = "u" } })
        end
        local out = passed("cdn, headgate")
        assert.same({ nil, "cdn, headgate" }, { out.status, out.sent["CDN-Loop"] })
        assert.equal(508, passed("").status)
        up.outside = nil -- pods
        assert.is_nil(passed("").status)
    end)

    it("answers 503 for hosts that nobody knows before the first push", function()
        local function status(revision)
            return run({ var = { host = "h", http_host = "h" }, revision = revision }).status
        end
        assert.equal(503, status(0))
        assert.equal(404, status(1))
    end)

    it("takes headers of proxies away where nginx.conf does not", function()
        local function distrusted(scheme, route)
            route.backend = "u"
            return run({ scheme = scheme, host = HOST, upstream = UP, route = route,
                var = { host = "h", http_host = "h", headgate_scheme = "https" } }).distrusted
        end
        assert.is_false(distrusted("http", {}))
        assert.is_true(distrusted("forwarded", {}))
        assert.is_false(distrusted("https", { profile = "other" }))
        assert.is_true(distrusted("https", { profile = "known" }))
    end)

    it("asks for no body that nobody reads", function()
        local function cleared(expect)
            return run({ var = { host = "h", http_host = "h", http_expect = expect } }).cleared
        end
        assert.equal("Expect", cleared("100-continue"))
        assert.is_nil(cleared(nil))
    end)

    it("redirects http, not https", function()
        local function to(scheme, var)
            var.host, var.http_host = "h", "h:80"
            return run({
                scheme = scheme, var = var, host = HOST, upstream = UP,
                settings = { noTLSRedirect = { "/open" } },
                route = { backend = "u", redirect = { status = 308 } },
            }).location
        end
        assert.equal("https://h", to("http", {}))
        assert.is_nil(to("https", {}))
        assert.is_nil(to("http", { uri = "/open/x" }))
        assert.is_nil(to("forwarded", { headgate_scheme = "https" }))
        assert.is_nil(to("forwarded", { headgate_scheme = "odd" }))
        local function best(host)
            return to("forwarded", { headgate_scheme = "http", headgate_best_host = host })
        end
        assert.equal("https://h", best("first"))
    end)

    it("refuses a redirect for a host that may not stand in a Location", function()
        local out = run({ var = { host = "a;b", http_host = "a;b" }, host = HOST, upstream = UP,
            route = { backend = "u", redirect = { status = 308 } } })
        assert.equal(400, out.status)
        assert.is_nil(out.location)
        assert.is_nil(out.upstream)
    end)

    it("lets the host of the target win over the header", function()
        local function sent(host, header)
            return run({ var = { host = host, http_host = header }, host = HOST, upstream = UP,
                route = { backend = "u" } }).var.headgate_host
        end
        assert.equal("h", sent("h", "h"))
        assert.equal("H:81", sent("h", "H:81"))
        assert.equal("h.:81", sent("h", "h.:81"))
        assert.equal("h", sent("h", "other"))
        assert.equal("h", sent("h", nil))
        assert.is_nil(sent("", nil))
    end)

    it("looks closer where a route is not for everybody", function()
        local route = { backend = "u", unavailable = "guarded", clients = "l" }
        local function status(address, lists)
            local var = { host = "h", http_host = "h", binary_remote_addr = address }
            return run({ var = var, host = HOST, upstream = UP, route = route, lists = lists })
        end
        local lists = { l = { ipv4 = { 0x0A000000, 0x0B000000 }, ipv6 = {} } }
        assert.equal("u", status("\10\0\0\1", lists).upstream)
        assert.equal(403, status("\11\0\0\1", lists).status)
        assert.equal(503, status("\10\0\0\1", {}).status)
        route.origin, route.rewrite = "https://new", { "/x?y" }
        assert.equal("https://new/x?y", status("\10\0\0\1", lists).location)
        assert.is_nil(status("\11\0\0\1", lists).location)
        route.clients = nil
        assert.equal(302, status("\11\0\0\1", {}).status)
        route.unavailable = true
        assert.equal(503, status("\10\0\0\1", lists).status)
    end)

    it("rewrites", function()
        local out = run({
            var = { host = "h", http_host = "h", args = "q=1" }, host = HOST, upstream = UP,
            captures = { "x" }, route = { backend = "u", rewrite = { "/new/", 1, "?a=b" } },
        })
        assert.equal("/new/x", out.uri)
        assert.equal("a=b&q=1", out.args)
    end)

    it("shares requests by weight", function()
        local function pick(weights, lot)
            local route = router.build_route("h", { backends = { "a", "b" }, weights = weights })
            return split.pick(route.backends, route.bounds, function() return lot end)
        end
        local count = { a = 0, b = 0 }
        for i = 0, 99 do
            local name = pick({ 1, 3 }, i / 100)
            count[name] = count[name] + 1
        end
        assert.same({ a = 25, b = 75 }, count)
        assert.same({ "a", "b" }, { pick(nil, 0.49), pick(nil, 0.5) })
    end)
end)

local backend = require "headgate.route.backend"
local keepalive_pools = require "headgate.upstream.keepalive_pools"
local fixture = require "spec.support.fixture"
local guarded = require "headgate.route.guarded"
local request = require "headgate.route.request"
local responses = require "headgate.route.responses"
local rewrite_target = require "headgate.route.rewrite_target"
local router = require "headgate.route.router"
local split = require "headgate.route.split"

--- Run the routing phase of one request against a fake nginx, and return its effects. The main options are:
--   var: the nginx variables
--   scheme: "http" (the default), "https", or "forwarded" if a trusted proxy has reported the scheme in $headgate_scheme
--   host: the virtual host that the fake router finds
--   broken: true if the router cannot decode the configuration of the host
--   route, captures, err: the route that matches the path, its regex captures, and the error of a failed regex
--   rest: the host's fallback route, for requests that match no path
--   upstream: the upstream (a Service's endpoints) that every lookup finds
--   lists: the IP allow-lists, by name
--   loaded_version: the version of the configuration that this worker has loaded; 0 means none, and the default is 1
--   version_after_refresh: the version that the worker finds when it looks for a newer configuration during the request
--   latest_version: the latest version that the daemon has pushed; 0 means none, and the default is 1
--   previous_upstream: the upstream that the request had before an internal redirect
--   access_log: true if the access log is enabled
--
-- The main fields of the result are:
--   status, header, location: the gateway's own response; status is nil if the request goes to a backend
--   upstream: the ID of the chosen upstream
--   var, sent: the nginx variables, and the request headers that were set
--   exited, exec: the arguments of ngx.exit and ngx.exec
local function run(options)
    local result = { var = options.var, sent = {}, cleared = {} }
    local ngx = {
        var = options.var, header = {}, HTTP_OK = 200,
        send_headers = function() end,
        print = function(body) result.body = body end,
        exit = function(status) result.exited = status end,
        exec = function(to) result.exec = to end,
        escape_uri = function(s) return s end,
        req = {
            get_method = function() return "GET" end,
            set_uri = function(path) result.uri = path end,
            set_uri_args = function(args) result.args = args end,
            clear_header = function(name) result.cleared[name] = true end,
            set_header = function(name, value) result.sent[name] = value end,
        },
    }
    options.var.uri = options.var.uri or "/"
    options.var.request_uri = options.var.request_uri or options.var.uri
    options.var.headgate_host = options.var.headgate_host or options.var.http_host
    local handover = fixture.handover()
    if options.previous_upstream then
        handover.set_upstream(options.previous_upstream)
    end
    local function get(name) return options.var[name] end
    local settings = { get = function() return options.settings end }
    local context = {
        ngx = ngx, state = {
            stamp = function() return options.loaded_version or 1 end,
            refresh = function() options.loaded_version = options.version_after_refresh end,
            committed = function() return options.latest_version or 1 end,
        },
        router = {
            host = function(_, name)
                result.host = name
                return options.host, options.broken
            end,
            match = function() return options.route, options.captures, options.err end,
            rest = function() return options.rest end,
        },
        variables = {
            get = get, set = function(name, value) options.var[name] = value end,
            path = function() return options.var.uri, true end,
            body_length = function() return tonumber(options.var.content_length) or 0 end,
        },
        config = {
            profiles = { known = true }, streaming = { known = true },
            own_headers = { known = true }, access_log = options.access_log,
        },
        headers = {
            -- The argument is true if nginx.conf already clears the well-known forwarding headers, so that Lua skips them.
            remove_forged = function(cleared_by_nginx) result.stripped_forwarding_headers = not cleared_by_nginx end,
            set_request_id = function() result.has_request_id = true end,
        },
        responses = responses.new({ ngx = ngx, get = get, settings = settings }),
        handover = handover, metrics = options.metrics,
    }
    local backend_selector = backend.new(context, {
        upstreams = options.upstreams or { get = function() return options.upstream end },
        random = options.random, peers = options.peers, bodies = options.bodies,
        rewrite_target = rewrite_target.new({ ngx = ngx, get = get }),
    })
    local clients = { get = function(_, name) return options.lists[name] end }
    local handle_request = request.new(context, {
        backend = backend_selector, settings = settings, report = fixture.report(),
        guarded = guarded.new(context, { backend = backend_selector, clients = clients }),
    })
    handle_request(options.scheme or "http")
    result.upstream = handover.upstream()
    result.label = handover.label()
    result.header = ngx.header
    result.location = ngx.header.Location
    result.status = ngx.status
    if result.location and result.exited then -- a redirect passes its status to ngx.exit
        result.status = result.exited
    end
    return result
end

local UPSTREAM = { count = 1, pool = "07_http", runtime = {} }
local HOST = { name = "h" }

describe("request", function()
    it("passes the upstream, pool and backend policy on to the balancer", function()
        local result = run({ var = { host = "h", http_host = "h" }, host = HOST, upstream = UPSTREAM,
            route = { backend = "u", policy = "1,2,3,4" } })
        assert.equal("u", result.upstream)
        assert.equal("07_http", result.var.hg_pool)
        assert.equal("1,2,3,4", result.var.headgate_policy)
        assert.is_nil(result.status)
        assert.is_nil(result.exec)
    end)

    it("responds with 503, not 404, if the lookup ran just before the first configuration arrived", function()
        assert.equal(503, run({ var = { host = "h" }, loaded_version = 0, latest_version = 1 }).status)
    end)

    it("matches again when a push has just replaced the backend", function()
        local options = { var = { host = "h" }, host = HOST, route = { backend = "old" } }
        -- A new configuration arrives during the lookup: the upstream "old" is gone, and the route now leads to "new".
        options.upstreams = { get = function(_, id)
            options.version_after_refresh = 2
            options.route = { backend = "new" }
            return id == "new" and UPSTREAM or nil
        end }
        assert.equal("new", run(options).upstream)
    end)

    it("sets a request ID, and records the upstream only if the access log is on", function()
        local options = { var = { host = "h", http_host = "h" }, host = HOST, upstream = UPSTREAM,
            route = { backend = "u" } }
        local result = run(options)
        assert.is_true(result.has_request_id)
        assert.is_nil(result.var.headgate_upstream)
        options.access_log = true
        assert.equal("u", run(options).var.headgate_upstream)
    end)

    it("reports an upgrade to the metrics only once, even if it is routed again", function()
        local opened = 0
        local options = {
            var = { host = "h", http_host = "h", headgate_upgrade = "websocket" }, host = HOST, upstream = UPSTREAM,
            route = { backend = "u", label = "l" },
            metrics = { track_upgrade = function() opened = opened + 1 end },
        }
        assert.equal("l", run(options).label)
        assert.equal(1, opened)
        options.previous_upstream = "u" -- the same request is routed again, after an internal redirect
        run(options)
        assert.equal(1, opened)
    end)

    it("jumps to the profile's location if nginx.conf has it", function()
        local options = { var = { host = "h", http_host = "h" }, host = HOST, upstream = UPSTREAM,
            route = { backend = "u", profile = "known" } }
        assert.equal("@known", run(options).exec)
        options.route.profile = "unknown"
        assert.is_nil(run(options).exec)
    end)

    it("sets the route's policy, cookie path, Host header and logging in variables", function()
        local test_upstream = { count = 1, pool = "07_http", runtime = {} }
        local function route_request(route)
            route.backend = "u"
            return run({ var = { host = "h", http_host = "h" }, host = HOST, upstream = test_upstream,
                route = route }).var
        end
        assert.is_nil(route_request({}).headgate_policy)
        -- The first route with a policy sets the flag `policies`, which tells the balancer to read $headgate_policy for this upstream.
        assert.is_nil(test_upstream.runtime.policies)
        assert.equal("/x", route_request({ policy = "1,2,3,4,0", cookiePath = "/x" }).headgate_cookie_path)
        assert.equal("a.internal", route_request({ peerHost = "a.internal" }).headgate_peer_host)
        assert.is_true(test_upstream.runtime.policies)
        assert.equal("0", route_request({ noLog = true }).headgate_log)
    end)

    it("chooses the pool by the protocol of the profile", function()
        -- UPSTREAM's own pool is "07_http". A route can override it with a suffix that replaces "_http", or with a complete name.
        local function pool(route_pool) return keepalive_pools.for_profile(UPSTREAM, route_pool) end
        assert.equal("07_http", pool(nil))
        assert.equal("07_grpc", pool("_grpc"))
        assert.equal("07_grpc", pool("_grpc")) -- a repeated call gives the same result
        assert.equal("headgate_https_0123", pool("headgate_https_0123"))
        local function route_request(profile)
            return run({ var = { host = "h", http_host = "h" }, host = HOST, upstream = UPSTREAM,
                route = { backend = "u", profile = profile, pool = "_grpc" } })
        end
        assert.equal("07_grpc", route_request("known").var.hg_pool)
        -- nginx.conf does not have this profile yet. The default location cannot stand in for it, because the route needs gRPC.
        assert.equal(503, route_request("unknown").status)
        assert.equal("not-loaded", route_request("unknown").var.headgate_reason)
    end)

    describe("with limits", function()
        -- Run a request for the upstream "u", which limits the number of concurrent requests.
        --
        --   options.full: all slots are taken
        --   options.unlimited: the upstream has no limit
        --   options.previous_upstream: the request was redirected internally, and still has a slot at the endpoint a:1 of this upstream
        -- result.released lists the slots that the routing phase has freed, each as { upstream ID, $headgate_peer }.
        local function run_with_limit(options)
            local released = {}
            local test_upstream = {
                count = 1, pool = "07_http",
                runtime = {
                    has_concurrency_limit = not options.unlimited,
                    admission = { enter = function() return not options.full, options.full and 7 end },
                },
            }
            local result = run({
                var = {
                    host = "h", http_host = "h", headgate_peer = options.previous_upstream and "+a:1",
                },
                previous_upstream = options.previous_upstream, host = HOST, upstream = test_upstream, route = { backend = "u" },
                peers = {
                    any_counted = true, -- some upstream counts its requests, so the routing phase must look for a slot to free
                    finished = function(_, id, _, get)
                        released[#released + 1] = { id, get("headgate_peer") }
                    end,
                },
            })
            result.released = released
            return result
        end

        it("marks an admitted request with a plus sign", function()
            local result = run_with_limit({})
            assert.equal("+", result.var.headgate_peer)
            assert.equal("u", result.upstream)
            assert.equal("", run_with_limit({ unlimited = true }).var.headgate_peer)
        end)

        it("answers 503 when there is no room", function()
            local result = run_with_limit({ full = true })
            assert.equal(503, result.status)
            assert.equal(7, result.header["Retry-After"])
            assert.is_nil(result.upstream)
        end)

        it("releases the previous upstream after an internal redirect", function()
            local result = run_with_limit({ previous_upstream = "v" })
            assert.same({ { "v", "+a:1" } }, result.released)
            assert.equal("+", result.var.headgate_peer)
        end)
    end)

    it("answers 404 and 503", function()
        local var = { host = "h", http_host = "h", uri = "/" }
        assert.equal(404, run({ var = var }).status, "unknown host")
        -- A fallback route (`rest`) has no backend. It is marked as unavailable, but gives 404 instead of 503.
        local fallback = { unavailable = true, rest = true }
        assert.equal(404, run({ var = var, host = HOST, rest = fallback }).status, "only the host's fallback route matches")
        assert.equal(503, run({ var = var, broken = true }).status, "the host cannot be decoded")
        assert.equal(404, run({ var = var, host = HOST }).status, "no path matches")
        assert.equal(503, run({ var = var, host = HOST, err = "limit" }).status, "a regex fails")
        assert.equal(503, run({ var = var, host = HOST, route = { unavailable = true } }).status, "the route is unavailable")
        local route = { backend = "u" }
        assert.equal(503, run({ var = var, host = HOST, route = route }).status, "unknown upstream")
        assert.equal(503, run({ var = var, host = HOST, route = route, upstream = { count = 0 } }).status, "no endpoints")
    end)

    it("answers 413 by Content-Length", function()
        local route = { backend = "u", maxBody = 10 }
        local function status(length)
            return run({
                var = { host = "h", http_host = "h", content_length = length }, host = HOST,
                route = route, upstream = UPSTREAM,
            }).exited
        end
        assert.is_nil(status("10"))
        assert.is_nil(status(nil))
        assert.equal(413, status("11"))
    end)

    it("responds with 507 if the disk is full, unless the body is streamed or absent", function()
        local options = {
            var = { host = "h", http_host = "h", content_length = "9" }, host = HOST, upstream = UPSTREAM,
            route = { backend = "u", maxBody = 10 },
        }
        options.bodies = { reserve = function(_, host, length, max_bytes)
            assert.same({ "h", 9, 10 }, { host, length, max_bytes })
            return options.room
        end }
        assert.equal(507, run(options).status)
        options.room = true
        assert.is_nil(run(options).status)
        options.room = false
        options.route.profile = "known" -- streams the body
        assert.is_nil(run(options).status)
        options.route.profile = nil
        options.var.content_length = nil
        assert.is_nil(run(options).status)
    end)

    -- A backend outside the cluster might send a request back to the proxy, so the header CDN-Loop lists the hops. nginx.conf puts the
    -- header to send into $hg_loop, or "" after too many hops.
    it("responds with 508 to a forwarding loop", function()
        local test_upstream = { count = 1, pool = "07_http", runtime = {}, outside = true }
        local function run_with_hops(hops)
            return run({ var = { host = "h", http_host = "h", hg_loop = hops }, host = HOST,
                upstream = test_upstream, route = { backend = "u" } })
        end
        local result = run_with_hops("cdn, headgate")
        assert.is_nil(result.status)
        assert.equal("cdn, headgate", result.sent["CDN-Loop"])
        assert.equal(508, run_with_hops("").status)
        test_upstream.outside = nil -- an upstream of pods
        assert.is_nil(run_with_hops("").status)
    end)

    it("responds with 503 for unknown hosts until the first configuration has arrived", function()
        local function status(latest_version)
            return run({ var = { host = "h", http_host = "h" }, latest_version = latest_version }).status
        end
        assert.equal(503, status(0))
        assert.equal(404, status(1))
    end)

    it("removes forged forwarding headers where nginx.conf does not", function()
        local function strips_forwarding_headers(scheme, route)
            route.backend = "u"
            return run({ scheme = scheme, host = HOST, upstream = UPSTREAM, route = route,
                var = { host = "h", http_host = "h", headgate_scheme = "https" } }).stripped_forwarding_headers
        end
        -- Usually nginx.conf clears these headers. It does not do so behind a trusted proxy, or in a profile with its own list of headers
        -- ("known"). In those two cases, the Lua code must remove them.
        assert.is_false(strips_forwarding_headers("http", {}))
        assert.is_true(strips_forwarding_headers("forwarded", {}))
        assert.is_false(strips_forwarding_headers("https", { profile = "other" })) -- this profile has no header list of its own
        assert.is_true(strips_forwarding_headers("https", { profile = "known" }))
    end)

    it("clears Expect on a rejected request, so that the client sends no body", function()
        assert.is_true(run({ var = { host = "h", http_host = "h", http_expect = "100-continue" } }).cleared.Expect)
    end)

    it("redirects http, not https", function()
        local function redirect_location(scheme, var)
            var.host, var.http_host = "h", "h:80"
            return run({
                scheme = scheme, var = var, host = HOST, upstream = UPSTREAM,
                settings = { noTLSRedirect = { "/open" } },
                route = { backend = "u", redirect = { status = 308 } },
            }).location
        end
        assert.equal("https://h", redirect_location("http", {}))
        assert.is_nil(redirect_location("https", {}))
        assert.is_nil(redirect_location("http", { uri = "/open/x" })) -- noTLSRedirect exempts the prefix /open
        assert.is_nil(redirect_location("forwarded", { headgate_scheme = "https" }))
        assert.is_nil(redirect_location("forwarded", { headgate_scheme = "odd" })) -- only the scheme "http" is redirected
        -- $headgate_best_host holds the X-Forwarded-Host of a trusted proxy. The redirect must ignore it, and use the routed host "h".
        assert.equal("https://h", redirect_location("forwarded", { headgate_scheme = "http", headgate_best_host = "first" }))
    end)

    it("refuses a redirect for a host that is unsafe in a Location header", function()
        local result = run({ var = { host = "a;b", http_host = "a;b" }, host = HOST, upstream = UPSTREAM,
            route = { backend = "u", redirect = { status = 308 } } })
        assert.equal(400, result.status)
        assert.is_nil(result.location)
        assert.is_nil(result.upstream)
    end)

    it("replaces a Host header that differs from the host in the request line", function()
        local function host_for_backend(host, header)
            return run({ var = { host = host, http_host = header }, host = HOST, upstream = UPSTREAM,
                route = { backend = "u" } }).var.headgate_host
        end
        assert.equal("h", host_for_backend("h", "h"))
        assert.equal("H:81", host_for_backend("h", "H:81"))
        assert.equal("h.:81", host_for_backend("h", "h.:81"))
        assert.equal("h", host_for_backend("h", "other"))
        assert.equal("h", host_for_backend("h", nil))
        assert.is_nil(host_for_backend("", nil)) -- with no hostname at all, the backend gets the server's address, which the fake lacks
    end)

    it("checks the IP allow-list before it proxies or redirects", function()
        local route = { backend = "u", unavailable = "guarded", clients = "l" }
        local function request_from(address, lists)
            local var = { host = "h", http_host = "h", binary_remote_addr = address }
            return run({ var = var, host = HOST, upstream = UPSTREAM, route = route, lists = lists })
        end
        local lists = { l = { ipv4 = { 0x0A000000, 0x0B000000 }, ipv6 = {} } }
        assert.equal("u", request_from("\10\0\0\1", lists).upstream)
        assert.equal(403, request_from("\11\0\0\1", lists).status)
        assert.equal(503, request_from("\10\0\0\1", {}).status) -- the list is missing
        route.origin, route.rewrite = "https://new", { "/x?y" } -- a rewrite with an origin is a redirect
        assert.equal("https://new/x?y", request_from("\10\0\0\1", lists).location)
        assert.is_nil(request_from("\11\0\0\1", lists).location)
        route.clients = nil -- without an allow-list, every client is redirected
        assert.equal(302, request_from("\11\0\0\1", {}).status)
        route.unavailable = true -- unlike "guarded", this closes the route
        assert.equal(503, request_from("\10\0\0\1", lists).status)
    end)

    it("rewrites", function()
        local result = run({
            var = { host = "h", http_host = "h", args = "q=1" }, host = HOST, upstream = UPSTREAM,
            captures = { "x" }, route = { backend = "u", rewrite = { "/new/", 1, "?a=b" } },
        })
        assert.equal("/new/x", result.uri)
        assert.equal("a=b&q=1", result.args)
    end)

    it("shares requests by weight", function()
        local function pick(weights, random_value)
            local route = router.build_route("h", { backends = { "a", "b" }, weights = weights })
            return split.pick(route.backends, route.bounds, function() return random_value end)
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

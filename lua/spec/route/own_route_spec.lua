local own_route = require "headgate.route.own_route"

-- If a filter calls a URL that this gateway serves itself, such as an auth-url, the call can go straight to that route's backend.
-- own_route.find must not take this shortcut if it would bypass the route's access checks. route.steps holds a route's filters.
describe("a URL that leads to the gateway", function()
    local function route_with_client_ca(authority)
        return { steps = { client_certificate = { authority = authority, subjects = {} } } }
    end

    -- Resolve a call to auth.test that matches `route`. The call is made for a client whose certificate the CA "ours" has verified.
    -- `host` is the name of the virtual host that matches, by default auth.test; "" is the catch-all host. `target` is the call's path
    -- and query. Return the upstream, or nil if there is no shortcut, and the possibly rewritten call.
    local function resolve_call(route, host, target)
        local function identity(text) return text end
        -- The client's own request. Its client IP is in no allow-list.
        local r = {
            host = {}, route = route_with_client_ca("ours"), get = identity,
            client_in = function() return false end,
        }
        local request = { target = target or "/auth?a=1" }
        route.backend = "server"
        local deps = {
            ngx = { escape_uri = identity, unescape_uri = identity },
            router = {
                host = function() return { name = host or "auth.test" } end,
                in_class = identity, -- router:in_class() returns the router itself.
                match = function() return route, { "x" } end, -- "x" is the first capture group of the path.
            },
        }
        local upstream = own_route.find(deps, "auth.test", request, r)
        return upstream, request
    end

    it("goes to the route's backend, with the route's rewrite, Host header and TLS", function()
        -- The route rewrites the path to /v1/$1, sets the Host header, and uses the connection pool for HTTPS.
        assert.same({ "server", { target = "/v1/x?a=1", host = "auth.test.inner", tls = true } },
            { resolve_call({ rewrite = { "/v1/", 1 }, peerHost = "$host.inner", pool = "_https" }) })
        -- It is safe to skip a check that the client has already passed. It is also safe to skip the filters inspection and error_pages,
        -- which are marked as skippable. The extra parentheses keep only the first result of resolve_call.
        assert.equal("server", (resolve_call(route_with_client_ca("ours"))))
        assert.equal("server", (resolve_call({ steps = { inspection = {}, error_pages = {} } })))
    end)

    it("takes no shortcut past access checks, to a catch-all host, or with dot segments", function()
        for _, route in ipairs({
            { unavailable = true }, -- The route fails closed.
            { clients = "nobody" }, -- Its IP allow-list does not include the client.
            { pool = "headgate_https_1" }, -- Its backend needs its own TLS settings.
            { steps = { auth = {} } }, -- It requires authentication itself.
            { steps = { unknown = {} } }, -- An unknown filter might be a check.
            route_with_client_ca("theirs"), -- It requires a client certificate from another CA.
            { steps = { error_pages = { missing = true } } }, -- Its Service is missing, and a default backend might respond with 200.
        }) do
            assert.is_nil((resolve_call(route)))
        end
        assert.is_nil((resolve_call({}, ""))) -- the catch-all host
        assert.is_nil((resolve_call({}, nil, "/auth/%2e/../open"))) -- dot segments
    end)
end)

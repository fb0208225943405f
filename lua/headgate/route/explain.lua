--- Serves `headgate explain`. It runs the real request phase on separate sockets, with a router and
-- upstreams that pass each call on and record the result. So no decision is implemented twice, and
-- the phase that serves clients has no code for it.
local find, pairs, ipairs = string.find, pairs, ipairs

local _M = {}

--- The rule of a host that leads to a route.
-- @treturn string|nil type: "exact", "prefix", "regex" or "rest"
-- @treturn string|nil path, as it stands in the host; prefixes without their trailing slash
local function rule(host, route)
    if route.rule then
        return route.rule.type, route.rule.path
    elseif route.rest then
        return "rest", ""
    end
    for _, paths in ipairs({ host.paths, host.paths.elder }) do
        for _, kind in ipairs({ "exact", "prefix" }) do
            for path, place in pairs(paths[kind] or {}) do
                if host[place] == route then
                    return kind, path
                end
            end
        end
    end
    for _, r in ipairs(host.paths.regex or {}) do
        if host[r[2]] == route then
            return "regex", r[1]
        end
    end
end
_M.rule = rule

--- @tparam string|nil asked the path of the request; all paths of own_paths.lua have one route
local function describe(host, route, asked)
    local kind, path = "exact", asked
    if not route.own then
        kind, path = rule(host, route)
    end
    return {
        type = kind, path = path, source = route.source,
        protected = route.protected,
        unavailable = route.unavailable == true or nil, maxBody = route.maxBody,
        policy = route.policy, profile = route.profile,
        redirects = (route.redirect or route.to_https) ~= nil, rewrites = route.rewrite ~= nil,
        backends = route.backends, when = route.rule and route.rule.when,
    }
end

--- Watch a router and upstreams.
-- @tparam table o router, upstreams, clients: the real ones; publish: function(table), called with
--   all that is known of the present request whenever there is more; revision: function() the
--   committed one; address: function() that of the client
-- @treturn table router, upstreams, clients, note, refused, ambiguous: for the request phase
function _M.watch(o)
    local seen = {}
    local router, upstreams, clients = {}, {}, {}

    -- The phase calls this one first.
    function router.host(_, name, stamp)
        local host, broken, refusal, listener = o.router:host(name, stamp)
        seen = { revision = o.revision(), name = name, host = host and host.name, broken = broken }
        seen.closed = refusal == 444 or nil
        if type(listener) == "table" then
            seen.listener = listener.id
            if listener.authorities and not listener.optional then
                seen.notes = { "the listener requires a valid client certificate" }
            end
        else
            seen.refusal = listener
        end
        o.publish(seen)
        return host, broken, refusal, listener
    end

    function router.match(_, host, path)
        local route, captures, err = o.router:match(host, path)
        seen.path, seen.error = tostring(path), err
        seen.host = route and route.rule and route.rule.host or host.id or host.name
        seen.route = route and describe(host, route, seen.path)
        o.publish(seen)
        return route, captures, err
    end

    function router.rest(_, host)
        local route = o.router:rest(host)
        seen.route = route and describe(host, route)
        o.publish(seen)
        return route
    end

    function router.closing(_, route, path)
        local closed = o.router:closing(route, path)
        if closed then
            seen.route = describe(nil, closed)
            o.publish(seen)
        end
        return closed
    end

    function upstreams.get(_, id, stamp)
        local upstream, broken = o.upstreams:get(id, stamp)
        seen.upstream = {
            id = id, count = upstream and upstream.count or 0, known = upstream ~= nil,
            algorithm = upstream and upstream.kind,
        }
        o.publish(seen)
        return upstream, broken
    end

    -- The phase asks for a list where the route is not open to all.
    function clients.get(_, name, stamp)
        seen.client = o.address()
        o.publish(seen)
        return o.clients:get(name, stamp)
    end

    local function note(text)
        seen.notes = seen.notes or {}
        seen.notes[#seen.notes + 1] = text
        o.publish(seen)
    end

    local function ambiguous(why)
        seen.ambiguity = why
        o.publish(seen)
    end

    -- A global rule has answered before the router was asked.
    local function refused(why)
        o.publish({ revision = o.revision(), notes = { why } })
    end

    return {
        router = router, upstreams = upstreams, clients = clients, note = note, refused = refused,
        ambiguous = ambiguous,
    }
end

--- Make the phase of the sockets of explain. The PROXY protocol brings the addresses of client and
-- listener, so the variables that nginx derives from the connection are corrected first.
-- @tparam table o var: ngx.var; route: the request phase over what watch() gave
-- @treturn function function(scheme), as that of the request phase
function _M.phase(o)
    local var = o.var
    return function(scheme)
        local address = var.proxy_protocol_server_addr or ""
        var.headgate_server_addr = find(address, ":", 1, true) and "[" .. address .. "]" or address
        if scheme == "forwarded" then
            var.headgate_trusted = var.headgate_explain_trusted
        end
        return o.route(scheme)
    end
end

--- Make the content handler of the peer that explained requests are sent to: it says what a real
-- peer would have been sent.
-- @tparam table o ngx, encode
-- @treturn function
function _M.echo(o)
    local ngx = o.ngx
    return function()
        ngx.status = 200
        -- In the head, for requests whose answer has no body.
        ngx.header["X-Headgate-Sent"] = o.encode({
            request = ngx.var.request or "", host = ngx.var.http_host or "",
        })
        ngx.header["Content-Length"] = 0
        return ngx.exit(200)
    end
end

return _M

--- Serves `headgate explain`, which shows how a request would be routed. The command sends the request to separate sockets, where the
-- real request handler runs with wrappers around the router and the upstreams. The wrappers forward each call and record its result.
-- So no routing decision is implemented twice, and the handler that serves clients has no code for explain.
--
-- The recorded results form the "report", which the command receives as JSON. The wrappers pass `stamp`, the version of the
-- configuration, through unchanged. A deny prefix is a path prefix that one rule protects with an access check: requests under it are
-- rejected if they match another rule that lacks the check.
local find, pairs, ipairs = string.find, pairs, ipairs

local _M = {}

--- Find the rule of a virtual host that leads to a route. This reverses the router's lookup, in which the route for the exact path
-- /cart, for example, is host[host.paths.exact["/cart"]].
-- @treturn string|nil the type: "exact", "prefix", "regex", or "rest" for the fallback route
-- @treturn string|nil the rule's path; a prefix has no trailing slash
local function find_rule(host, route)
    if route.rule then -- Gateway API routes and deny prefixes carry their own description
        return route.rule.type, route.rule.path
    elseif route.rest then
        return "rest", ""
    end
    -- paths.elder, which may be nil, has the same form as paths. It holds the paths that one of the host's regexes may outrank.
    for _, paths in ipairs({ host.paths, host.paths.elder }) do
        for _, kind in ipairs({ "exact", "prefix" }) do
            for path, route_key in pairs(paths[kind] or {}) do
                if host[route_key] == route then
                    return kind, path
                end
            end
        end
    end
    for _, regex_rule in ipairs(host.paths.regex or {}) do
        local pattern, route_key = regex_rule[1], regex_rule[2]
        if host[route_key] == route then
            return "regex", pattern
        end
    end
end
_M.rule = find_rule

--- Describe a route for the report.
-- @tparam string|nil request_path is needed if route.own is set. That route stands for all paths that a filter serves itself, such as
-- the callback URL of a login, so it has no rule from which to take the path.
local function describe(host, route, request_path)
    local kind, path = "exact", request_path
    if not route.own then
        kind, path = find_rule(host, route)
    end
    return {
        type = kind, path = path, source = route.source,
        protected = route.protected, -- the request is rejected, so that it cannot bypass an access check
        unavailable = route.unavailable == true or nil, -- the route's objects are invalid; nil omits the field
        maxBody = route.maxBody,
        policy = route.policy, -- the timeouts and the number of tries
        profile = route.profile, -- the nginx location that proxies the request
        redirects = (route.redirect or route.to_https) ~= nil, rewrites = route.rewrite ~= nil,
        backends = route.backends,
        when = route.rule and route.rule.when, -- further match conditions, such as headers
    }
end

--- Create the recording wrappers.
-- @tparam table deps
--   router     the real router
--   upstreams  the real collection of upstreams
--   clients    the real collection of IP allow-lists
--   publish    publish(report) receives the whole report of the current request after each change
--   revision   returns the revision of the configuration that is being served
--   address    returns the client IP
-- @treturn table the wrappers router, upstreams and clients, and the callbacks note, refused and ambiguous
function _M.watch(deps)
    local report = {}
    local router, upstreams, clients = {}, {}, {}

    -- The request handler calls this function first, so it starts a new report.
    function router.host(_, name, stamp)
        -- broken is true if the host could not be loaded. The last result is the Gateway listener, or a text that says why there is none.
        local host, broken, reject_status, listener_or_reason = deps.router:host(name, stamp)
        report = { revision = deps.revision(), name = name, host = host and host.name, broken = broken }
        report.closed = reject_status == 444 or nil -- 444 makes nginx close the connection without a response
        if type(listener_or_reason) == "table" then
            report.listener = listener_or_reason.id
            if listener_or_reason.authorities and not listener_or_reason.optional then
                report.notes = { "the listener requires a valid client certificate" }
            end
        else
            report.refusal = listener_or_reason
        end
        deps.publish(report)
        return host, broken, reject_status, listener_or_reason
    end

    function router.match(_, host, path)
        local route, captures, err = deps.router:match(host, path)
        report.path = tostring(path)
        report.error = err
        local host_of_rule = route and route.rule and route.rule.host -- may be less specific, such as a wildcard
        report.host = host_of_rule or host.id or host.name
        report.route = route and describe(host, route, report.path)
        deps.publish(report)
        return route, captures, err
    end

    -- Return the host's fallback route, for requests that match no rule.
    function router.rest(_, host)
        local route = deps.router:rest(host)
        report.route = route and describe(host, route)
        deps.publish(report)
        return route
    end

    -- Return a rejecting route if the path is under a deny prefix, which means that another rule protects it.
    function router.closing(_, route, path)
        local closed = deps.router:closing(route, path)
        if closed then
            report.route = describe(nil, closed) -- no host is needed, because this route carries its own description
            deps.publish(report)
        end
        return closed
    end

    function upstreams.get(_, id, stamp)
        local upstream, broken = deps.upstreams:get(id, stamp)
        report.upstream = {
            id = id, count = upstream and upstream.count or 0, known = upstream ~= nil,
            algorithm = upstream and upstream.kind,
        }
        deps.publish(report)
        return upstream, broken
    end

    -- The request handler fetches an IP allow-list only for a restricted route. Only then does the client IP matter for the report.
    function clients.get(_, name, stamp)
        report.client = deps.address()
        deps.publish(report)
        return deps.clients:get(name, stamp)
    end

    -- Record what a filter did.
    local function note(text)
        report.notes = report.notes or {}
        report.notes[#report.notes + 1] = text
        deps.publish(report)
    end

    -- Record that the request was rejected, because a backend could read it as a request with different access control.
    local function ambiguous(reason)
        report.ambiguity = reason
        deps.publish(report)
    end

    -- Record that a rule for all hosts has rejected the request before routing.
    local function refused(reason)
        deps.publish({ revision = deps.revision(), notes = { reason } })
    end

    return {
        router = router, upstreams = upstreams, clients = clients, note = note, refused = refused,
        ambiguous = ambiguous,
    }
end

--- Create the request handler of the explain sockets. The simulated client and listener addresses arrive in a PROXY protocol
-- header, so the handler first corrects the variables that nginx derives from the real connection.
-- @tparam table deps
--   var    ngx.var
--   route  the normal request handler, built with the wrappers from watch()
-- @treturn function function(scheme), with the same signature as deps.route
function _M.phase(deps)
    local var = deps.var
    return function(scheme)
        local address = var.proxy_protocol_server_addr or ""
        local is_ipv6 = find(address, ":", 1, true)
        var.headgate_server_addr = is_ipv6 and "[" .. address .. "]" or address
        -- The scheme "forwarded" means that trusted proxies are configured. Decide the trust by the simulated client IP.
        if scheme == "forwarded" then
            var.headgate_trusted = var.headgate_explain_trusted
        end
        return deps.route(scheme)
    end
end

--- Create the handler of the fake backend that receives explained requests. It echoes the request line and Host header.
-- @tparam table deps
--   ngx     the ngx API
--   encode  serializes a table for the response header
-- @treturn function
function _M.echo(deps)
    local ngx = deps.ngx
    return function()
        ngx.status = 200
        -- Use a header, because the response to a HEAD request has no body.
        ngx.header["X-Headgate-Sent"] = deps.encode({
            request = ngx.var.request or "", host = ngx.var.http_host or "",
        })
        ngx.header["Content-Length"] = 0
        return ngx.exit(200)
    end
end

return _M

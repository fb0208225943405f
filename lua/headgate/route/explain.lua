--- Serves `headgate explain`, which shows how a request would be routed. The command sends the request to separate sockets, where the real
-- request handler runs with wrappers around the router and the upstreams. So no routing decision is implemented twice, and the handler
-- that serves clients has no code for explain.
local find, pairs, ipairs = string.find, pairs, ipairs

local _M = {}

--- An Ingress route does not record the type and path of its rule, so search the host's path indexes for it.
-- @treturn string|nil the type: "exact", "prefix", "regex", or "rest" for the fallback route
-- @treturn string|nil the rule's path; a prefix has no trailing slash
local function find_rule(host, route)
    if route.rule then -- some routes, such as those of Gateway API, carry their own description
        return route.rule.type, route.rule.path
    elseif route.rest then
        return "rest", ""
    end
    local paths_competing_with_regexes = host.paths.outrankable
    for _, paths in ipairs({ host.paths, paths_competing_with_regexes }) do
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

local function describe(host, route, request_path)
    local kind, path
    local is_served_by_filter = route.own
    if is_served_by_filter then
        -- No rule leads to a path that a filter serves itself, such as the callback URL of a login.
        kind, path = "exact", request_path
    else
        kind, path = find_rule(host, route)
    end
    return {
        type = kind, path = path, source = route.source,
        protected = route.protected,
        unavailable = route.unavailable == true or nil,
        maxBody = route.maxBody,
        policy = route.policy,
        profile = route.profile,
        redirects = (route.redirect or route.to_https) ~= nil, rewrites = route.rewrite ~= nil,
        backends = route.backends,
        when = route.rule and route.rule.when,
    }
end

--- deps.publish(report) receives the whole report of the current request after each change.
function _M.watch(deps)
    local report = {}
    local router, upstreams, clients = {}, {}, {}

    -- The request handler calls this function first, so it starts a new report.
    function router.host(_, name, config_version)
        local host, load_failed, reject_status, listener_or_reason = deps.router:host(name, config_version)
        report = { revision = deps.revision(), name = name, host = host and host.name, broken = load_failed }
        report.closed = reject_status == 444 or nil
        if type(listener_or_reason) == "table" then
            local listener = listener_or_reason
            report.listener = listener.id
            local requires_client_certificate = listener.authorities and not listener.optional
            if requires_client_certificate then
                report.notes = { "the listener requires a valid client certificate" }
            end
        else
            report.refusal = listener_or_reason
        end
        deps.publish(report)
        return host, load_failed, reject_status, listener_or_reason
    end

    function router.match(_, host, path)
        local route, captures, err = deps.router:match(host, path)
        report.path = tostring(path)
        report.error = err
        local host_of_rule = route and route.rule and route.rule.host -- the rule may come from a less specific host, such as *.example.com
        report.host = host_of_rule or host.id or host.name
        report.route = route and describe(host, route, report.path)
        deps.publish(report)
        return route, captures, err
    end

    function router.rest(_, host)
        local route = deps.router:rest(host)
        report.route = route and describe(host, route)
        deps.publish(report)
        return route
    end

    function router.closing(_, route, path)
        local rejecting_route = deps.router:closing(route, path)
        if rejecting_route then
            report.route = describe(nil, rejecting_route) -- no host is needed, because this route carries its own description
            deps.publish(report)
        end
        return rejecting_route
    end

    function upstreams.get(_, id, config_version)
        local upstream, load_failed = deps.upstreams:get(id, config_version)
        report.upstream = {
            id = id, count = upstream and upstream.count or 0, known = upstream ~= nil,
            algorithm = upstream and upstream.kind,
        }
        deps.publish(report)
        return upstream, load_failed
    end

    -- The request handler fetches an IP allow-list only for a restricted route. Only then does the client IP matter for the report.
    function clients.get(_, name, config_version)
        report.client = deps.address()
        deps.publish(report)
        return deps.clients:get(name, config_version)
    end

    local function note(text, untested_kind)
        report.notes = report.notes or {}
        report.notes[#report.notes + 1] = text
        if untested_kind then
            report.untested = report.untested or {}
            report.untested[#report.untested + 1] = untested_kind
        end
        deps.publish(report)
    end

    local function ambiguous(reason)
        report.ambiguity = reason
        deps.publish(report)
    end

    local function foreign_hostname()
        report.foreignHostname = true
        deps.publish(report)
    end

    -- Record that a rule for all hosts, such as a blocked client IP, has rejected the request. That happens before router.host has started
    -- a report, so publish a new one.
    local function refused(reason)
        deps.publish({ revision = deps.revision(), notes = { reason } })
    end

    return {
        router = router, upstreams = upstreams, clients = clients, note = note, refused = refused,
        ambiguous = ambiguous, foreign_hostname = foreign_hostname,
    }
end

--- The simulated client and listener addresses arrive in a PROXY protocol header, so the handler first corrects the variables that nginx
-- derives from the real connection.
function _M.phase(deps)
    local var = deps.var
    return function(scheme)
        local address = var.proxy_protocol_server_addr or ""
        local is_ipv6 = find(address, ":", 1, true)
        var.headgate_server_addr = is_ipv6 and "[" .. address .. "]" or address
        -- The scheme "forwarded" means that trusted proxies are configured. $headgate_trusted says whether the X-Forwarded-* headers are
        -- believed, and nginx has derived it from the real sender. $headgate_explain_trusted is the same flag for the simulated client IP.
        if scheme == "forwarded" then
            var.headgate_trusted = var.headgate_explain_trusted
        end
        return deps.route(scheme)
    end
end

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
